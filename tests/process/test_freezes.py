"""A job that is known to have blocked its worker is charged for its timeout. test_suspects.py has the other jobs."""

import pytest

from tests.process.apart import DEADLINE_S, pids, start, wait_started, wait_status
from tests.support.jobs import enqueue, job

HANDLERS = "tests.process.warm_handlers"


@pytest.mark.parametrize(
    ("kind", "payload"),
    [
        ("w.pay", {"how": "task", "seconds": 3}),
        ("w.pay", {"how": "sleep", "seconds": 600}),
        pytest.param("w.pay", {"how": "gil", "seconds": 3}, marks=pytest.mark.slow),
        pytest.param("w.pay", {"how": "gil", "seconds": 600}, marks=pytest.mark.slow),
        pytest.param("w.match", {}, marks=pytest.mark.slow),
    ],
    ids=str,
)
def test_a_job_that_blocks_the_worker_itself_is_not_repeated(db, service, kind, payload):
    thaws = payload.get("seconds") == 3
    supervisor = start(service, handlers=HANDLERS, kill_after_s=30 if thaws else 2)
    wait_started(db, neighbour := enqueue(db, "w.poll"))

    wait_status(db, guilty := enqueue(db, kind, payload), "dead")

    assert len(pids(db, guilty)) == 1
    assert job(db, neighbour[0])["attempts"] <= 1
    if not thaws:
        supervisor.wait_event("kind.quarantined", DEADLINE_S, kind=kind)
