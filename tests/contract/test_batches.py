"""A batch is filled from its backlog, whatever else is queued."""

import pytest

from supervisor.queues import set_queue
from tests.contract.table import BATCH
from tests.process.apart import wait_status

pytestmark = pytest.mark.parametrize("column", [("batch", False), ("batch_reuse", False)], ids=lambda column: column[0])


@pytest.mark.parametrize("queue", ["default", "other", pytest.param("limited", marks=pytest.mark.release)])
def test_batches_are_full_next_to_another_backlog(db, cell, queue):
    set_queue(db.connect(), "limited", max_running=100)
    pairs = [cell.jobs(1, "work", queue=queue) + cell.neighbours(1, "work") for _ in range(8 * BATCH)]
    jobs = [subject for subject, _ in cell.enqueue(*pairs)]

    cell.start(isolated_workers=1)
    wait_status(db, jobs, "done")

    assert [len(call) for call in cell.started_calls() if call[0] in jobs] == [BATCH] * 8
