"""An interruption that comes after a handler's last statement does not change the outcome of its run."""

import asyncio
from contextlib import nullcontext
from contextvars import Context

import pytest
from sqlalchemy import event, text

from supervisor import Job, handler
from supervisor.sqlalchemy import job_session
from tests.support.blocks import EMPTY_WRITE
from tests.support.inside import worker
from tests.support.jobs import enqueue
from tests.support.waiting import wait_until_async as until

interruptions = []


def interrupt_soon():
    """Interrupt the run as soon as anything in it yields to the event loop."""
    asyncio.get_running_loop().call_soon(interruptions.pop(), context=Context())


async def nothing() -> None:
    pass


@handler("late.ends")
async def ends(job: Job, before: str, commits: bool) -> None:
    if before == "step":
        await job.step("one", nothing)
    elif before == "branch":
        await job.spawn("branch", job.step, "one", nothing)
    if commits:
        async with job.timeout(60) if before == "timeout" else nullcontext(), job.transaction() as conn:
            await conn.execute(EMPTY_WRITE)
    interrupt_soon()


@handler("late.session")
async def in_session(job: Job) -> None:
    async with job_session(job) as session:
        await session.execute(text(EMPTY_WRITE))
        event.listen(session.sync_session, "after_commit", lambda _: interrupt_soon())


@pytest.mark.parametrize(
    ("kind", "payload"),
    [
        ("late.ends", {"before": "", "commits": False}),
        *(("late.ends", {"before": before, "commits": True}) for before in ("", "step", "branch", "timeout")),
        ("late.session", {}),
    ],
)
async def test_a_handler_that_has_done_all_its_work_is_done(db, kind, payload):
    interrupted = asyncio.Event()
    async with worker(db.conninfo) as inside:
        interruptions[:] = [lambda: (inside.executor.interrupt(), interrupted.set())]
        enqueue(db, kind, payload)
        inside.claim_loop.wake()
        await until(lambda: interrupted.is_set() and not inside.board.read().entries)
    assert db.rows("select status, last_error from supervisor.jobs") == [("done", None)]
