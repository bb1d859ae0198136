"""Blocking calls of async jobs do not starve each other, and a call that never started gets no worker killed."""

import asyncio
import threading
from functools import partial

import pytest
from anyio import to_thread

from supervisor.pydantic_ai.workflow import _await_despite_cancellation
from tests.support.jobs import enqueue, job, wait_done
from tests.support.threads import SHARED
from tests.support.waiting import wait_until_async

BLOCKED = "select count(*) from effects where note = 'blocked'"


@pytest.fixture
def release(tmp_path):
    return tmp_path / "release"


@pytest.fixture
def start(service, release):
    worker = partial(service, handlers="tests.workflows.blocking_handlers", processes=1, concurrency=50)
    return lambda **env: worker(env={"RELEASE": str(release), **env})


def test_steps_and_error_hooks_run_while_other_jobs_block_all_shared_threads(db, start, release):
    enqueue(db, "b.block", count=40)
    start()
    db.wait_for(BLOCKED, 40)

    quick = enqueue(db, "b.quick") + enqueue(db, "b.handler")
    [failed] = enqueue(db, "b.fail")
    wait_done(db, 2)
    db.wait_for("select job_id from effects where note = 'reported'", failed)
    release.touch()
    wait_done(db, 42)

    assert db.effects("quick") == dict.fromkeys(quick, 1)
    assert db.value(BLOCKED) == 40


def test_a_job_gets_only_one_thread_of_its_own(db, start, release):
    enqueue(db, "b.block", {"branches": SHARED + 4})
    start()
    db.wait_for(BLOCKED, SHARED + 1)

    enqueue(db, "b.quick")  # it waits its second after the branches have
    wait_done(db, 1)

    assert db.value(BLOCKED) == SHARED + 1
    release.touch()
    wait_done(db, 2)
    assert db.value(BLOCKED) == SHARED + 4


def test_calls_wait_for_the_executor_of_the_application_without_a_kill(db, start, release):
    enqueue(db, "b.block", count=3)
    running = start(OWN_EXECUTOR="1")
    db.wait_for(BLOCKED, 2)

    [patient] = enqueue(db, "b.quick", {"step_timeout": 0.5})
    late = [enqueue(db, kind, timeout=3, max_attempts=1)[0] for kind in ("b.quick", "b.handler", "b.block")]
    db.wait_for("select count(*) from supervisor.jobs where status = 'dead'", 3)

    assert db.value(BLOCKED) == 2
    release.touch()
    wait_done(db, 4)
    assert all("still running after" in job(db, job_id)["last_error"] for job_id in late)
    assert (db.effects("quick"), db.value(BLOCKED)) == ({patient: 1}, 3)
    assert not running.events("worker.recovered")


def test_more_agents_run_a_blocking_tool_than_anyio_has_threads(db, start, release):
    enqueue(db, "b.agent", count=43)
    start(WITH_AGENT="1")

    db.wait_for(BLOCKED, 43, 60)

    release.touch()
    wait_done(db, 43)
    assert db.value(BLOCKED) == 43


async def test_a_tool_waits_within_the_limit_of_the_application_and_can_be_cancelled_there():
    limiter, release, called = to_thread.current_default_thread_limiter(), threading.Event(), []
    limiter.total_tokens = 1

    def tool(*call):
        return asyncio.create_task(_await_despite_cancellation(partial(to_thread.run_sync, *call), pytest.fail))

    blocking = tool(release.wait, 30)
    await wait_until_async(lambda: limiter.borrowed_tokens)
    cancelled, patient = tool(called.append, "cancelled"), tool(called.append, "patient")
    await asyncio.sleep(1.5)  # longer than a tool would wait for a thread of its own
    cancelled.cancel()
    await asyncio.wait([cancelled])

    assert called == []
    release.set()
    await asyncio.gather(blocking, patient)
    assert called == ["patient"]
