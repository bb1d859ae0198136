"""`job.timeout` counts the time of waits, and interrupts the same call in each replay."""

import asyncio
import threading
from contextlib import suppress

import pytest

from supervisor import Job
from supervisor.core.model.handler import registry
from tests.db.shared import shares_db
from tests.workflows.stage import DAY, db, shared_dbs, stage, turned  # noqa: F401

pytestmark = shares_db
# ruff: noqa: F811 - the fixtures


@pytest.mark.parametrize("approved", [True, False])
@pytest.mark.parametrize("plain", [True, False])
def test_a_timeout_counts_the_wait_and_ends_its_branches(stage, plain, approved):
    async def on_loop(job: Job):
        async def ship():
            await job.wait_for("approved")
            await job.step("ship", stage.do, "ship")

        try:
            async with job.timeout(DAY):
                await job.spawn("ship", ship)
        except TimeoutError:
            await job.step("decline", stage.do, "decline")
        await job.sleep("later", 9 * DAY)

    def in_thread(job: Job):
        def ship():
            job.wait_for("approved")
            job.step("ship", stage.do, "ship")

        try:
            with job.timeout(DAY):
                job.spawn("ship", ship).result()
        except TimeoutError:
            job.step("decline", stage.do, "decline")
        job.sleep("later", 9 * DAY)

    stage.start(in_thread if plain else on_loop).go(0 if approved else 2 * DAY)
    assert stage.signal("approved").finish().done() == ["ship" if approved else "decline"]


def test_a_timeout_hits_the_same_call_however_fast_the_code_is(stage):
    async def work(job: Job):
        got = []
        for seconds in (0, DAY):
            with suppress(TimeoutError):
                async with job.timeout(seconds):
                    await asyncio.sleep(turned(job, 0.05, 0))
                    got.append(await job.step("ask", stage.do, seconds))
        await job.sleep("later", DAY)
        return got

    assert stage.play(work).result == stage.effects == [str(DAY)]


def test_a_timeout_ends_a_step_of_a_thread_between_its_attempts(stage):
    flaky = stage.failing(1)

    def work(job: Job):
        with suppress(TimeoutError), job.timeout(60):
            job.step("ship", flaky, "ship", attempts=2, backoff=lambda tries: 3600)
        job.sleep("later", DAY)

    assert stage.start(work).go(120).finish().done() == ["ship failed"]


def test_a_wait_for_a_condition_can_be_interrupted(stage):
    async def work(job: Job):
        with suppress(TimeoutError):
            async with job.timeout(DAY):
                await job.receive_until("vote", len)
        return await job.step("decide", stage.do, "no votes")

    assert stage.play(work).result == "no votes"


def test_an_outer_limit_passes_through_an_inner_one(stage):
    async def work(job: Job):
        with suppress(TimeoutError):
            async with job.timeout(DAY):
                with suppress(Exception):
                    async with job.timeout(5 * DAY):
                        await job.wait_for("never")
                return "inner"
        return "outer"

    assert stage.play(work).result == "outer"


def test_a_timeout_ends_all_branches_that_wait(stage):
    async def work(job: Job):
        with suppress(TimeoutError):
            async with job.timeout(DAY):
                await job.wait_all([job.spawn("wait", job.wait_for, name) for name in "ab"])
        await job.sleep("later", DAY)
        return "late"

    assert stage.play(work).result == "late"


@pytest.mark.parametrize("in_branch", [False, True])
def test_a_timeout_that_cancelled_a_step_does_so_again(stage, in_branch):
    async def slow():
        stage.do("slow")
        await asyncio.sleep(60)

    async def order(job: Job):
        try:
            async with job.timeout(turned(job, 0.5, 3600)):
                await (job.spawn("slow", job.step, "slow", slow) if in_branch else job.step("slow", slow))
        except TimeoutError:
            await job.step("instead", stage.do, "instead")
        await job.sleep("rest", DAY)

    assert stage.play(order).done() == ["slow", "instead"]


@pytest.mark.parametrize(("sent", "result"), [(True, "yes"), (False, "too late")])
def test_a_timeout_counts_the_time_that_the_job_waits(stage, sent, result):
    async def order(job: Job):
        try:
            async with job.timeout(3 * DAY):
                await job.sleep("first", DAY)
                answer = await job.wait_for("approval")
        except TimeoutError:
            answer = "too late"
        await job.sleep("rest", 10 * DAY)
        return answer

    stage.start(order).go(2 * DAY)
    if sent:
        stage.signal("approval", "yes")
    assert stage.finish().result == result
    assert stage.events == ["waiting"] * 3 + ["done"]


def test_a_job_suspends_in_the_clean_up_of_a_block_that_has_timed_out(stage):
    async def order(job: Job):
        async def hold():
            try:
                await job.wait_for("paid")
            finally:
                await job.sleep("cool down", DAY)

        try:
            async with job.timeout(0.05):
                await hold()
        except TimeoutError:
            return "late"

    assert stage.play(order).result == "late"


def test_a_timeout_that_did_not_fire_before_the_first_step_does_not_fire_in_a_replay(stage):
    async def order(job: Job):
        try:
            async with job.timeout(turned(job, 60, 0.01)):
                await asyncio.sleep(0.05)
                await job.step("ship", stage.do, "ship")
        except TimeoutError:
            await job.step("refund", stage.do, "refund")
        await job.sleep("rest", DAY)

    assert stage.play(order).done() == ["ship"]


@pytest.mark.parametrize("later", [-1, 5])
@pytest.mark.parametrize("is_first", [True, False])
def test_a_limit_that_began_without_time_fires_again(stage, later, is_first):
    async def order(job: Job):
        if not is_first:
            await job.step("begin", int)
        try:
            async with job.timeout(turned(job, 0, later)):
                await job.step("pack", stage.do, "pack")
            await job.step("ship", stage.do, "ship")
        except TimeoutError:
            await job.step("refund", stage.do, "refund")
        await job.sleep("rest", DAY)

    assert stage.play(order).done() == ["refund"]


@pytest.mark.parametrize("inside", ["nothing", "step", "function", "branch", "signal"])
def test_a_deadline_that_was_kept_stays_kept_when_a_replay_comes_after_it(stage, inside):
    async def order(job: Job):
        async def pack():
            await job.step("pack", int)
            await job.step("label", int)

        work = {
            "nothing": lambda: asyncio.sleep(0.01),
            "step": lambda: job.step("pack", int),
            "function": pack,
            "branch": lambda: job.spawn("pack", pack),
            "signal": lambda: job.wait_for("paid"),
        }
        try:
            async with job.timeout(turned(job, 3600, -1)):
                await work[inside]()
            await job.step("ship", stage.do, "ship")
        except TimeoutError:
            await job.step("refund", stage.do, "refund")
        await job.sleep("rest", DAY)

    assert stage.start(order).signal("paid").finish().done() == ["ship"]


@pytest.mark.parametrize("gathered", [False, True])
def test_a_limit_of_the_job_hits_the_same_call_however_long_a_thread_takes(stage, gathered):
    async def order(job: Job):
        with suppress(TimeoutError):
            async with job.timeout(0):
                work = asyncio.get_running_loop().run_in_executor(None, threading.Event().wait, turned(job, 0.2, 0))
                await (asyncio.gather(work) if gathered else work)
                try:
                    await job.wait_for("never")
                finally:
                    await job.step("tidy", stage.do, "tidy")
        await job.step("ship", stage.do, "ship")
        await job.sleep("rest", DAY)

    assert stage.play(order).done() == ["tidy", "ship"]


def test_a_new_version_keeps_the_timeout_that_has_fired(stage):
    async def order(job: Job):
        await job.step("charge", stage.do, "charge")
        with suppress(TimeoutError):
            async with job.timeout(turned(job, 0.02, 0.01)):  # what is left until a deadline
                await job.step("hang", asyncio.sleep, 60)
        await job.step("ship", stage.do, "ship")
        await job.wait_for("go")

    registry()[stage.start(order).ran[0].kind].version = 2
    assert stage.signal("go").done() == ["charge", "ship"]


@pytest.mark.parametrize("change", ["none", "step before"])
def test_after_a_deploy_a_timeout_that_has_fired_hits_no_other_block(stage, change):
    async def order(job: Job):
        if turned(job, "none", change) == "step before":
            await job.sleep("pause", 0)
        try:
            async with job.timeout(0.2):
                await job.step("primary", asyncio.sleep, 60)
        except TimeoutError:
            await job.step("fallback", stage.do, "fallback")
        async with job.timeout(3600):
            await job.wait_for("go")

    registry()[stage.start(order).ran[0].kind].version = 2
    stage.signal("go").finish()
    assert stage.effects == ["fallback"]
    assert stage.done() if change == "none" else "the job recorded this step next" in stage.error("step")
