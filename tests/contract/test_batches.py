"""A batch is filled from its backlog, whatever else is queued. After a crash, its suspects keep their rank."""

import pytest

from supervisor.core.model.claims import SUSPECTS
from supervisor.queues import set_queue
from tests.contract.table import BATCH
from tests.process.apart import wait_status


@pytest.mark.parametrize("column", [("batch", False), ("batch_reuse", False)], ids=lambda column: column[0])
@pytest.mark.parametrize("queue", ["default", "other", pytest.param("limited", marks=pytest.mark.slow)])
def test_batches_are_full_next_to_another_backlog(db, cell, queue):
    set_queue(db.connect(), "limited", max_running=100)
    pairs = [cell.jobs(1, "work", queue=queue) + cell.neighbours(1, "work") for _ in range(8 * BATCH)]
    jobs = [subject for subject, _ in cell.enqueue(*pairs)]

    cell.start(isolated_workers=1)
    wait_status(db, jobs, "done")

    assert [len(call) for call in cell.started_calls() if call[0] in jobs] == [BATCH] * 8


@pytest.mark.parametrize("column", [("batch_reuse", False)], ids=["batch_reuse"])
def test_an_urgent_job_does_not_wait_for_all_suspects_of_its_handler(db, cell):
    [suspects] = cell.enqueue(cell.jobs(20, "work"))
    db.execute("update supervisor.job set priority = %s where id = any(%s)", [SUSPECTS, suspects])
    cell.start(processes=2, isolated_workers=1)
    cell.wait_started(suspects, 2)

    [urgent] = cell.enqueue(cell.jobs(1, priority=-10))
    before = len(cell.started(suspects))
    wait_status(db, urgent + suspects, "done")

    assert cell.started(suspects + urgent).index(*urgent) <= before + 8
