"""A run that has ended needs no garbage collection, and a `Job` that was kept still runs no step."""

import asyncio
import gc
import weakref
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any, cast

import pytest
from structlog.testing import capture_logs

from supervisor import AsyncJob, Cancel, Job, Reject, Retry, Snooze, SyncJob, Unavailable, handler, signal, workflow
from supervisor.core.db.connections.link import Link
from supervisor.core.features.needs.worker import KnownNeeds
from supervisor.service.wire.scoreboard import Scoreboard
from supervisor.service.worker.running.executor import Executor
from supervisor.service.worker.services.shared_services import SharedServices
from supervisor.service.worker.services.shared_threads import SharedThreads
from supervisor.workflows.worker.step_store import StepStore
from tests.support.database import Database
from tests.support.executors import Returned, claimed, common
from tests.support.jobs import enqueue
from tests.support.queue import Holder
from tests.support.waiting import wait_until_async

seen: list[Any] = []


async def charge() -> int:
    return 1


@handler("freed.watched")
async def watched(job: Job) -> None:
    await job.step("charge", charge)
    seen.append(weakref.ref(cast(Any, job).services.steps.conductor))


@handler("freed.waiting")
async def waiting(job: Job) -> None:
    await job.step("charge", charge)
    seen.append(weakref.ref(cast(Any, job).services.steps.conductor))
    await job.wait_for("approval")


@handler("freed.kept")
async def kept(job: Job) -> None:
    await job.step("charge", charge)
    seen.append(job)


class Large:
    """Stands for a large object in a local variable."""

    def __init__(self) -> None:
        seen.append(weakref.ref(self))


#: For each way in which a run can end: what it raises.
ENDINGS: dict[str, Callable[[], BaseException]] = {
    "error": ValueError,
    "retry": Retry,
    "cancel": lambda: Cancel("no"),
    "reject": lambda: Reject("no"),
    "snooze": lambda: Snooze(60),
    "unavailable": lambda: Unavailable("bank"),
}
PLACES = ("step", "after", "caught", "branch", "waiting")


def fail(ending: str) -> None:
    _held = Large()
    raise ENDINGS[ending]()


def declare(ending: str, place: str) -> None:
    @workflow(f"freed.sync.{ending}.{place}")
    def in_thread(job: SyncJob) -> None:
        _held = Large()
        job.step("first", int)
        if place in ("caught", "waiting"):
            with suppress(ValueError):
                job.step("caught", fail, "error", attempts=1)
        if place == "waiting":
            job.wait_for("never")
        elif place == "branch":
            job.spawn("branch", job.step, "fail", fail, ending).result()
        elif place == "step":
            job.step("fail", fail, ending)
        fail(ending)

    @workflow(f"freed.async.{ending}.{place}")
    async def on_loop(job: AsyncJob) -> None:
        _held = Large()
        await job.step("first", int)
        if place in ("caught", "waiting"):
            with suppress(ValueError):
                await job.step("caught", fail, "error", attempts=1)
        if place == "waiting":
            await job.wait_for("never")
        elif place == "branch":
            await job.spawn("branch", job.step, "fail", fail, ending).result()
        elif place == "step":
            await job.step("fail", fail, ending)
        fail(ending)


CASES = [(ending, place) for ending in ENDINGS for place in PLACES if ending == "error" or place in ("step", "after")]
for case in CASES:
    declare(*case)


@pytest.fixture(autouse=True)
def no_collector() -> Iterator[None]:
    seen.clear()
    gc.disable()
    yield
    gc.enable()


async def run_one(db: Database, kind: str, event="done", claims=0) -> None:
    """Run one job in the slots of a worker."""
    asyncio.get_running_loop().set_default_executor(SharedThreads())
    holder, board, sink = Holder(db), Scoreboard.create(8), Returned()
    link = Link(db.conninfo, name="test", statement_timeout_s=30, connect_timeout_s=30)
    slots = Executor(
        common(board, slots=1, prefetch=0),
        SharedServices(cast(Any, None), lambda *_: None, StepStore(link, db.schema, lambda: holder.session)),
        sink,
        needs=KnownNeeds(link, db.schema),
    )
    [job_id] = enqueue(db, kind)
    db.execute("update supervisor.job set claims = %s", [claims])
    [held] = holder.claim().jobs
    try:
        slots.take([claimed(job_id, kind, token=held.token)])
        await wait_until_async(lambda: sink.runs)
    finally:
        await link.close()
        board.close()
    assert event is None or sink.events() == [(job_id, event)]


async def test_the_step_state_of_a_run_is_freed_at_its_success(db: Database) -> None:
    await run_one(db, "freed.watched")
    await wait_until_async(lambda: seen[0]() is None)


@pytest.mark.parametrize("event", ["waiting", "done"])
async def test_a_run_with_a_wait_is_freed_too(db, event):
    if event == "done":
        signal(db.connect(), "approval")
    await run_one(db, "freed.waiting", event)
    await wait_until_async(lambda: seen[0]() is None)


async def test_a_replay_is_freed_too(db):
    await run_one(db, "freed.watched", claims=1)
    await wait_until_async(lambda: seen[0]() is None)


async def test_a_job_that_was_kept_runs_no_step_after_its_success(db: Database) -> None:
    await run_one(db, "freed.kept")
    with capture_logs() as told, pytest.raises(asyncio.CancelledError):
        await seen[0].step("again", charge)
    assert [line["event"] for line in told] == ["step.too_late"]
    assert db.rows("select name from supervisor.step") == [("charge",)]


@pytest.mark.parametrize("style", ["sync", "async"])
@pytest.mark.parametrize(("ending", "place"), CASES)
async def test_the_local_variables_of_a_run_are_freed_however_it_ends(db, style, ending, place):
    await run_one(db, f"freed.{style}.{ending}.{place}", None)
    assert len(seen) > 1
    await wait_until_async(lambda: [one for one in seen if one() is not None] == [], 5)
