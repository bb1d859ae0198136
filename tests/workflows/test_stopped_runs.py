"""What a handler or step may do once it is told to stop: give up, finish anyway, or hand on the remaining work."""

import asyncio
from contextlib import suppress
from dataclasses import dataclass
from decimal import Decimal

import pytest

from supervisor import Batch, Job, cancel_jobs, handler, middleware, workflow
from supervisor.core.model.hooks import hooks
from supervisor.errors import StepTimeout
from tests.db.shared import shares_db
from tests.workflows.stage import db, key, shared_dbs, stage  # noqa: F401

# ruff: noqa: F811 - the fixtures
pytestmark = shares_db


@dataclass
class Item:
    number: int = 0


def stop(job, reason="drain"):
    """Do what the worker would do at this point of the job's first run."""
    if job.token == 1:
        job.services.run.stop(reason)


async def swallow_stop(job, reason="drain", *, uncancel=False):
    stop(job, reason)
    try:
        await asyncio.sleep(0)
    except asyncio.CancelledError:
        if uncancel:
            asyncio.current_task().uncancel()


@pytest.mark.parametrize("place", ["handler", "step", "batch"])
@pytest.mark.parametrize(("uncancel", "events"), [(False, ["interrupted", "done"]), (True, ["done"])])
def test_code_that_catches_its_cancellation_runs_again_unless_it_uncancels(stage, place, uncancel, events):
    async def work(job: Job):
        await swallow_stop(job, uncancel=uncancel)
        stage.do("ran")

    async def in_step(job: Job):
        await job.step("work", work, job)

    async def in_batch(items: Batch[Item]):
        stop(items.jobs[0])
        with suppress(asyncio.CancelledError):
            await asyncio.sleep(0)
        if uncancel:
            asyncio.current_task().uncancel()
        stage.do("ran")

    if place == "batch":
        stage.id = handler("stopped.batch", batch=2)(in_batch).enqueue(stage.conn, Item()).id
        stage.go().finish()
    else:
        stage.play(work if place == "handler" else in_step)

    assert (stage.events, len(stage.effects)) == (events, len(events))


@pytest.mark.parametrize("place", ["handler", "step"])
def test_code_that_uncancels_and_then_leaves_because_of_the_flag_runs_again(stage, place):
    async def work(job: Job):
        for item in range(2):
            if job.cancelled:
                return
            await swallow_stop(job, uncancel=True)
            stage.do(f"sent {item}")

    async def in_step(job: Job):
        await job.step("work", work, job)

    stage.play(work if place == "handler" else in_step)

    assert (stage.events, stage.effects) == (["interrupted", "done"], ["sent 0", "sent 0", "sent 1"])


@pytest.mark.parametrize("place", ["handler", "step"])
def test_code_that_has_read_the_flag_runs_again_even_if_it_uncancels(stage, place):
    async def work(job: Job):
        await swallow_stop(job)
        if job.cancelled:
            asyncio.current_task().uncancel()
            return
        stage.do("sent")

    async def in_step(job: Job):
        await job.step("work", work, job)

    stage.play(work if place == "handler" else in_step)

    assert (stage.events, stage.effects) == (["interrupted", "done"], ["sent"])


def test_a_step_that_catches_the_cancellation_of_its_own_timeout_has_timed_out(stage):
    async def send():
        with suppress(asyncio.CancelledError):
            await asyncio.Event().wait()

    async def work(job: Job):
        try:
            await job.step("send", send, timeout=0.01)
        except StepTimeout:
            return "too late"

    assert stage.play(work).result == "too late"


def test_a_handler_may_catch_the_cancellation_of_its_own_timeout(stage):
    async def work(job: Job):
        async with asyncio.timeout(0):
            with suppress(asyncio.CancelledError):
                await asyncio.Event().wait()

    assert stage.play(work).events == ["done"]


@pytest.mark.parametrize("is_async", [False, True])
def test_a_middleware_that_reads_the_flag_after_the_handler_leaves_the_job_done(stage, is_async):
    @middleware
    def logged(job):
        yield
        stop(job)
        stage.do("cancelled:", job.cancelled)

    async def on_loop(job: Job): ...

    def in_thread(job: Job): ...

    try:
        stage.play(on_loop if is_async else in_thread)
    finally:
        hooks().around.pop()

    assert (stage.events, stage.effects) == (["done"], ["cancelled: True"])


def mailing(stage, reason, *, is_async):
    """A handler that is stopped before the third address, and hands on the others."""

    def send(job, addresses, price, position):
        stage.do(addresses[position], price, job.step_key("mail", item="the same"))
        if position == 1:
            stop(job, reason)

    def in_thread(job: Job, addresses: list[str], price: Decimal = Decimal(0), start: int = 0):
        for position in range(start, len(addresses)):
            if job.cancelled:
                job.restart(start=position)
            send(job, addresses, price, position)

    async def on_loop(job: Job, addresses: list[str], price: Decimal = Decimal(0), start: int = 0):
        try:
            for position in range(start, len(addresses)):
                await asyncio.sleep(0)
                send(job, addresses, price, position)
        except asyncio.CancelledError:
            job.restart(start=position)

    return on_loop if is_async else in_thread


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("reason", ["drain", "timeout"])
def test_a_stopped_handler_hands_on_its_work_with_its_keys_and_other_arguments(stage, key, reason, is_async):
    price = Decimal("1.00000000000000000001")
    payload = {"addresses": ["a", "b", "c"], "price": price}

    sent = stage.play(mailing(stage, reason, is_async=is_async), payload, max_attempts=1).done()

    assert [line.split()[:2] for line in sent] == [[address, str(price)] for address in "abc"]
    assert len({line.split()[2] for line in sent}) == 1


def test_a_restart_does_not_undo_a_cancellation_or_drop_the_steps_to_compensate(stage):
    def refund():
        stage.do("refund")

    def cancel(job_id):
        cancel_jobs(stage.conn, job_id)

    def work(job: Job, month: int = 1):
        job.step("charge", stage.do, "charge")
        job.step("cancel", cancel, job.id)
        job.restart(month=month + 1)

    stage.play(work, declare=workflow, compensate={"charge": refund})

    assert (stage.status, stage.effects) == ("cancelled", ["charge", "refund"])


def test_a_restart_with_unchanged_arguments_after_a_timeout_uses_an_attempt(stage):
    def work(job: Job, start: int = 0):
        job.services.run.stop("timeout")
        if job.cancelled:
            job.restart(start=start)

    assert "timeout" in stage.play(work, max_attempts=2).error("attempts")
    assert stage.events == ["failed", "failed"]


@pytest.mark.parametrize("has_steps", [False, True])
def test_a_restart_begins_new_work_if_the_job_has_steps_or_has_not_noticed_the_stop(stage, has_steps):
    def work(job: Job, month: int = 1, note: str = "default"):
        stage.do(month, note, job.step_key("charge", item="the same"))
        if month == 1:
            if has_steps:
                job.step("extend", int)
            stop(job)
            assert not has_steps or job.cancelled
            job.restart(month=2)

    first, second = map(str.split, stage.play(work, {"note": "given"}).done())

    assert (first[:2], second[:2]) == (["1", "given"], ["2", "default"])
    assert first[2] != second[2]


def test_a_stopped_replay_does_not_drop_the_steps_that_it_has_not_reached(stage):
    def work(job: Job, start: int = 0):
        for position in range(start, 3):
            if (job.token, position) == (2, 1):
                job.services.run.stop("drain")
            if job.cancelled:
                job.restart(start=position)
            job.step("charge", stage.do, position, item=position)
        job.sleep("later", 60)

    assert stage.play(work).done() == ["0", "1", "2"]


def test_a_stopped_run_does_not_skip_the_writes_that_its_restart_would_roll_back(stage):
    def work(job: Job, start: int = 0):
        stage.do("from", start)
        with job.transaction():
            stop(job)
            if job.cancelled:
                job.restart(start=5)

    assert stage.play(work).done() == ["from 0", "from 0"]


def test_a_restart_after_a_committed_block_is_refused(stage):
    def work(job: Job):
        with job.transaction() as conn:
            conn.execute("create temporary table written as select 1")
        job.restart()

    assert "enqueue a job for it inside that block" in stage.play(work).error("committed")
