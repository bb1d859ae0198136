"""In a strict handler, whatever must happen again in the same way goes through `job`."""

import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from supervisor import Job, handler, send
from supervisor.errors import BranchCancelled, InvalidHandler
from supervisor.model.handler import registry
from tests.db.shared import shares_db
from tests.durable.stage import DAY, db, shared_dbs, stage, turned  # noqa: F401

pytestmark = shares_db
# ruff: noqa: F811 - the fixtures


@pytest.fixture(params=["strict", "inferred"])
def replay(request, monkeypatch):
    """The explicit calls do the same in a handler that is not strict."""
    monkeypatch.setenv("SUPERVISOR_REPLAY", request.param)


def deploy(stage, version):
    registry()[stage.ran[0].kind].version = version


# ---- branches


def test_branches_keep_their_values_in_any_order(stage, replay):
    async def bill(job: Job):
        async def one(who):
            await asyncio.sleep(0.01 * (who == turned(job, "ann", "bob")))
            return who, await job.step("charge", stage.do, "charge", who)

        people = turned(job, ["ann", "bob"], ["bob", "ann"])
        receipts = dict(await job.wait_all(job.spawn("a bill/one", one, who, item=who) for who in people))
        await job.sleep("later", DAY)
        return receipts

    assert stage.play(bill).result == {"ann": "charge ann", "bob": "charge bob"}
    assert sorted(stage.effects) == ["charge ann", "charge bob"]


def test_the_same_thread_wins_again_and_the_loser_cleans_up(stage, replay):
    def race(job: Job):
        def slow():
            time.sleep(turned(job, 0.02, 0))
            try:
                job.sleep("long", 10 * DAY)
                job.step("late", stage.do, "late")
            finally:
                job.step("tidy", stage.do, "tidy")

        loser, quick = job.spawn("slow", slow), job.spawn("quick", job.wait_for, "go")
        first = job.wait_first([loser, quick])
        loser.cancel()
        with pytest.raises(BranchCancelled):
            loser.result()
        job.sleep("later", 20 * DAY)
        return first.name, first.result()

    assert stage.start(race).signal("go", 7).finish().result == ["quick", 7]
    assert stage.effects == ["tidy"]


def test_a_limit_holds_while_branches_wait(stage, replay):
    async def crawl(job: Job):
        async def one(n):
            await job.step("open", stage.do, "open", n)
            await job.wait_for(f"go {n}")
            return n

        return await job.wait_all([job.spawn("page", one, n, limit=2) for n in range(4)])

    assert sorted(stage.start(crawl).effects) == ["open 0", "open 1"]
    assert stage.signal("go 1").effects[2:] == ["open 2"]
    assert stage.signal("go 0").signal("go 3").signal("go 2").result == [0, 1, 2, 3]
    assert len(stage.effects) == 4


@pytest.mark.parametrize("waits", [True, False])
def test_the_error_of_a_branch_fails_the_attempt(stage, replay, waits):
    flaky = stage.failing(1)

    async def work(job: Job):
        both = [job.spawn("a", job.step, "a", flaky, "a"), job.spawn("b", job.step, "b", stage.do, "b")]
        if waits:
            await job.wait_all(both)

    assert sorted(stage.play(work).done()) == ["a", "a failed", "b"]


@pytest.mark.parametrize("in_branch", [False, True])
def test_an_error_that_was_answered_under_another_item_is_not_retried(stage, replay, in_branch):
    flaky = stage.failing(1)

    async def work(job: Job):
        def refund():
            return job.step("refund", stage.do, "refund", item="order")

        try:
            await job.spawn("parcel", lambda: job.step("ship", flaky, "ship", item="parcel"))
        except ValueError:
            await (job.spawn("undo", refund) if in_branch else refund())
            raise

    stage.play(work).error("handled")
    assert stage.effects == ["ship failed", "refund"]


def test_a_branch_that_loses_a_race_takes_no_message(stage, replay):
    async def chat(job: Job):
        both = [job.spawn("listen", job.receive, "say") for _ in range(2)]
        first = await job.wait_first(both)
        for one in both:
            one.cancel()
        return [await first, await job.receive("say")]

    stage.start(chat)
    for word in ("one", "two"):
        send(stage.conn, stage.id, "say", word)
    assert stage.go().result == ["one", "two"]


def test_the_job_does_not_end_before_a_branch(stage, replay):
    async def work(job: Job):
        job.spawn("later", job.sleep, "long", DAY)
        async with job.transaction():
            pass

    assert "would finish the job while this branch" in stage.play(work).error("step")


# ---- time limits


@pytest.mark.parametrize("approved", [True, False])
@pytest.mark.parametrize("plain", [True, False])
def test_a_timeout_counts_the_wait_and_ends_its_branches(stage, replay, plain, approved):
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


def test_a_timeout_hits_the_same_call_however_fast_the_code_is(stage, replay):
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


def test_a_timeout_ends_a_step_of_a_thread_between_its_attempts(stage, replay):
    flaky = stage.failing(1)

    def work(job: Job):
        with suppress(TimeoutError), job.timeout(60):
            job.step("ship", flaky, "ship", attempts=2, backoff=lambda tries: 3600)
        job.sleep("later", DAY)

    assert stage.start(work).go(120).finish().done() == ["ship failed"]


def test_a_wait_for_a_condition_can_be_interrupted(stage, replay):
    async def work(job: Job):
        with suppress(TimeoutError):
            async with job.timeout(DAY):
                await job.receive_until("vote", len)
        return await job.step("decide", stage.do, "no votes")

    assert stage.play(work).result == "no votes"


def test_an_outer_limit_passes_through_an_inner_one(stage, replay):
    async def work(job: Job):
        with suppress(TimeoutError):
            async with job.timeout(DAY):
                with suppress(Exception):
                    async with job.timeout(5 * DAY):
                        await job.wait_for("never")
                return "inner"
        return "outer"

    assert stage.play(work).result == "outer"


def test_a_timeout_ends_the_tasks_of_a_handler_that_is_not_strict(stage):
    async def work(job: Job):
        with suppress(TimeoutError):
            async with job.timeout(DAY):
                await asyncio.gather(job.wait_for("a"), job.wait_for("b"))
        await job.sleep("later", DAY)
        return "late"

    assert stage.play(work).result == "late"


# ---- what is refused


@pytest.mark.parametrize("how", ["gather", "left behind", "to_thread", "pool", "thread"])
def test_a_step_of_another_task_or_thread_is_refused_before_its_effect(stage, how):
    def charge(job):
        with suppress(Exception):
            return job.step("charge", stage.do, "charge")

    async def on_loop(job: Job):
        task = asyncio.ensure_future(asyncio.to_thread(charge, job) if how == "to_thread" else charge(job))
        if how != "left behind":
            await asyncio.gather(task, return_exceptions=True)

    def in_thread(job: Job):
        if how == "pool":
            with ThreadPoolExecutor() as pool:
                pool.submit(charge, job)
        else:
            (thread := threading.Thread(target=charge, args=[job])).start()
            thread.join()

    stage.play(in_thread if how in ("pool", "thread") else on_loop, replay="strict")
    assert "job.wait_all([job.spawn('charge', function" in stage.error("step")
    assert (stage.effects, len(stage.ran)) == ([], 1)


def test_no_step_follows_from_a_timeout_of_asyncio(stage):
    async def work(job: Job):
        with suppress(TimeoutError):
            async with asyncio.timeout(0):
                await job.step("slow", asyncio.sleep, 60)
        await job.step("instead", stage.do, "instead")

    assert "job.timeout(seconds)" in stage.play(work, replay="strict").error("step")
    assert stage.effects == []


@pytest.mark.parametrize(
    ("later", "said"),
    [
        (["b"], "did not reach it"),
        (["c", "a", "b"], "but the code now calls 'c'"),
        (["a!", "b"], "different arguments"),
    ],
)
def test_a_replay_that_diverges_stops(stage, later, said):
    async def work(job: Job):
        for word in turned(job, ["a", "b"], later):
            await job.step(word[0], stage.do, word)
        await job.sleep("later", DAY)

    assert said in stage.play(work, replay="strict").error("step")
    assert stage.effects == ["a", "b"]


def test_a_loop_that_had_ended_takes_no_other_items(stage):
    def work(job: Job):
        for order in (1, 2):
            job.step("charge", stage.do, order, item=turned(job, order, f"order {order}"))
        job.sleep("later", DAY)

    assert "for another item" in stage.play(work, replay="strict").error("step")
    assert stage.effects == ["1", "2"]


def test_a_renamed_branch_is_named(stage):
    async def work(job: Job):
        await job.spawn(turned(job, "old name", "new"), job.sleep, "later", DAY, item=7)

    assert "in branch 'new#1' instead of branch 'old name#1'" in stage.play(work, replay="strict").error("step")


def test_asyncio_gather_on_branches_is_refused_in_favour_of_wait_all(stage):
    async def work(job: Job):
        await asyncio.gather(job.spawn("one", job.sleep, "later", DAY))

    assert "job.wait_all(branches)" in stage.play(work, replay="strict").error("step")


@pytest.mark.parametrize("options", [{"replay": "loose"}, {"version": 0}, {"version": "2"}, {"steps": "no"}])
def test_odd_options_are_named(options):
    with pytest.raises(InvalidHandler, match=next(iter(options))):
        handler("odd", **options)(lambda: None)


# ---- changes of code


@pytest.mark.parametrize("plain", [True, False])
@pytest.mark.parametrize("begun_by", [None, 2])
def test_a_job_keeps_the_version_that_began_it(stage, replay, plain, begun_by):
    async def on_loop(job: Job):
        await job.step(f"way {job.version}", stage.do, job.version)
        for _ in range(2):
            await job.sleep("later", DAY)

    def in_thread(job: Job):
        job.step(f"way {job.version}", stage.do, job.version)
        for _ in range(2):
            job.sleep("later", DAY)

    deploy(stage.start(in_thread if plain else on_loop, version=begun_by), 3)
    assert stage.finish().done() == [str(begun_by or 1)]


def test_an_older_handler_leaves_the_job_to_a_newer_one(stage, replay):
    async def work(job: Job):
        await job.wait_for("go")
        await job.step("ship", stage.do, "ship")

    deploy(stage.start(work, version=2), None)
    assert (stage.signal("go").status, stage.effects) == ("queued", [])
    deploy(stage, 2)
    assert stage.finish().done() == ["ship"]


def test_a_job_goes_on_when_its_handler_becomes_strict(stage, monkeypatch):
    async def work(job: Job, order: int):
        await job.step("charge", lambda: stage.do("charge", order))
        await job.sleep("later", DAY)

    stage.start(work, {"order": 7})
    monkeypatch.setenv("SUPERVISOR_REPLAY", "strict")
    assert stage.finish().done() == ["charge 7"]
