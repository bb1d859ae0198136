"""Sagas in each state in which a command can reverse or repeat their steps. They are committed, for other processes."""

from collections.abc import Iterator

import pytest

from supervisor import Cancel, Reject, SyncJob, cancel_jobs, signal, workflow
from supervisor.core.model.handler import _registry
from supervisor.testing import drain
from tests.support.database import Database


def charge() -> str:
    return "payment"


def refund(payment: str) -> None: ...


@pytest.fixture
def sagas(db: Database) -> Iterator[dict[str, int]]:
    """The ids of orders by their state: compensated, rejected, held, waiting, and compensating (not run yet)."""
    before, conn, changed = dict(_registry), db.connect(), set[str]()

    @workflow("order", compensate={"charge": refund})
    def fulfil(job: SyncJob, state: str) -> None:
        job.step("charge", charge)
        if state in changed:
            job.step("new", str)
        job.wait_for(state)
        raise Reject("declined") if state == "rejected" else Cancel("broken")

    states = ("compensated", "rejected", "held", "waiting", "compensating")
    ids = {state: fulfil.enqueue(conn, state=state).id for state in states}
    drain(conn)
    changed.add("held")
    for state in states[:3]:
        signal(conn, state)
    drain(conn)
    cancel_jobs(conn, ids["compensating"])
    yield ids
    _registry.clear()
    _registry.update(before)


def status(db: Database, job_id: int) -> str:
    return str(db.value("select status from supervisor.jobs where id = %s", [job_id]))
