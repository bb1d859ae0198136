"""Each branch has its own steps and keys, and a later run sees what the first one saw, in the same order."""

import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from supervisor import Backoff, Cancel, Ended, Job, handler, send
from supervisor.core.model.steps import Waiting
from supervisor.errors import BranchCancelled
from supervisor.testing import run_async
from tests.db.shared import shares_db
from tests.support.blocks import EMPTY_WRITE
from tests.workflows.stage import DAY, db, shared_dbs, stage, turned  # noqa: F401

pytestmark = shares_db
# ruff: noqa: F811 - the fixtures


def test_branches_that_arrive_in_another_order_keep_their_values(stage):
    async def bill(job: Job):
        async def one(who, seconds):
            await asyncio.sleep(seconds)
            token = await job.step("token", lambda: stage.do("token", len(stage.effects)))
            return await job.step("charge", stage.do, "charge", who, token)

        both = [job.spawn("one", one, "ann", turned(job, 0.03, 0)), job.spawn("one", one, "bob", turned(job, 0, 0.03))]
        receipts = await job.wait_all(both)
        seen.append(receipts)
        await job.sleep("rest", DAY)
        return receipts

    seen = []
    assert stage.play(bill).result == seen[0] == seen[1]
    assert len(stage.effects) == 4


def test_steps_that_the_handler_starts_side_by_side_have_different_keys(stage):
    async def bill(job: Job):
        return await job.wait_all(
            job.spawn("one", job.step, "charge", lambda: job.step_key("charge")) for _ in range(3)
        )

    assert len(set(stage.play(bill).result)) == 3


def test_threads_keep_their_values_and_keys_and_wait_side_by_side(stage):
    def bill(job: Job):
        def one(who):
            time.sleep(0.01 * ((who + job.token) % 3))
            key = job.step("key", lambda: stage.do(job.step_key()))
            assert first.setdefault(who, key) == key
            job.sleep("rest", DAY * (who + 1))
            return job.step("charge", stage.do, "charge", who)

        return job.wait_all([job.spawn("one", one, who, limit=2) for who in range(4)])

    first = {}
    assert stage.play(bill).result == [f"charge {who}" for who in range(4)]
    assert len(set(stage.effects)) == len(stage.effects) == 8


def test_a_thread_beside_a_wait_goes_on(stage):
    def order(job: Job):
        def remind():
            job.sleep("patience", DAY)
            job.step("remind", stage.do, "remind")

        branch = job.spawn("remind", remind)
        answer = job.wait_for("approval")
        branch.result()
        return answer

    assert stage.play(order).effects == ["remind"]
    assert stage.signal("approval", "yes").result == "yes"


def test_branches_keep_their_values_in_any_order(stage):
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


def test_a_limit_holds_while_branches_wait(stage):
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
def test_the_error_of_a_branch_fails_the_attempt(stage, waits):
    flaky = stage.failing(1)

    async def work(job: Job):
        both = [job.spawn("a", job.step, "a", flaky, "a"), job.spawn("b", job.step, "b", stage.do, "b")]
        if waits:
            await job.wait_all(both)

    assert sorted(stage.play(work).done()) == ["a", "a failed", "b"]


@pytest.mark.parametrize("in_branch", [False, True])
def test_an_error_that_was_answered_under_another_item_is_not_retried(stage, in_branch):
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


# -- races -----------------------------------------------------------------------------------------


@pytest.mark.parametrize("cancels", [True, False])
def test_the_branch_that_came_first_comes_first_again(stage, cancels):
    async def race(job: Job):
        async def one(who, seconds):
            await job.step("ask", stage.do, "ask", who)
            await asyncio.sleep(seconds)
            return who

        both = [job.spawn("one", one, "a", turned(job, 0, 0.05)), job.spawn("one", one, "b", turned(job, 0.3, 0))]
        first = await job.wait_first(both)
        for branch in both if cancels else ():
            branch.cancel()
        await job.sleep("rest", DAY)
        return [await first]

    assert stage.play(race).result == ["a"]


def test_the_thread_that_came_first_comes_first_again(stage):
    def race(job: Job):
        def one(who, seconds):
            job.step("ask", stage.do, "ask", who)
            time.sleep(seconds)
            return who

        both = [job.spawn("one", one, "a", turned(job, 0, 0.1)), job.spawn("one", one, "b", turned(job, 0.5, 0))]
        first = job.wait_first(both)
        job.sleep("rest", DAY)
        return [first.result()]

    assert stage.play(race).result == ["a"]


@pytest.mark.parametrize("how", ["wait", "first", "plain"])
def test_the_first_of_two_signals_wins_for_good(stage, how):
    async def order(job: Job):
        if how == "first":
            winner = (await job.wait_for_first(["yes", "no"])).value
        else:
            both = [job.spawn(name, job.wait_for, name) for name in ("yes", "no")]
            winner = await (await job.wait_first(both))
            for branch in both:
                branch.cancel()
        return winner, await job.wait_for("end")

    def plain(job: Job):
        return job.wait_for_first(["yes", "no"]).value, job.wait_for("end")

    stage.start(plain if how == "plain" else order).signal("no", "no").signal("yes", "yes")
    assert stage.events == ["waiting", "waiting"], "a signal that has lost wakes nobody"
    assert stage.signal("end", 1).result == ["no", 1]


def test_of_two_signals_that_came_while_the_job_had_no_worker_the_earlier_one_wins(stage):
    async def order(job: Job):
        return (await job.wait_for_first(["yes", "no"], timeout=DAY)).name

    stage.start(order).conn.execute("select supervisor.signal('no'), supervisor.signal('yes')")
    assert stage.go().result == "no"


def test_none_of_several_signals_comes_in_time(stage):
    async def order(job: Job):
        return (await job.wait_for_first(["yes", "no"], timeout=DAY)).name

    assert "no signal 'yes or no' came in time" in stage.play(order).error("signal")
    assert stage.signal("no").retry().result == "no"


def test_the_same_thread_wins_again_and_the_loser_cleans_up(stage):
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


def test_a_branch_that_loses_a_race_takes_no_message(stage):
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


def test_a_branch_that_ended_at_once_in_the_first_run_comes_first_again(stage):
    async def quotes(job: Job):
        async def one(who, seconds):
            await job.sleep("ask", DAY)
            if seconds:
                await asyncio.sleep(seconds)
            return who

        both = [job.spawn("one", one, "ann", 0.05 * (job.token > 2)), job.spawn("one", one, "bob", 0)]
        both.remove(first := await job.wait_first(both))
        order = [await first, await both[0]]
        await job.step("rank", stage.do, *order)
        await job.sleep("rest", DAY)
        return order

    assert stage.play(quotes).result == ["ann", "bob"]
    assert stage.effects == ["ann bob"]


@pytest.mark.parametrize("first", [0, 0.2])
def test_a_race_before_the_first_step_ends_alike_in_replays(stage, first):
    async def quote(job: Job):
        ann = job.spawn("ann", asyncio.sleep, turned(job, first, 0.2 - first), "ann")
        winner = await (await job.wait_first([ann, job.spawn("bob", asyncio.sleep, 0.1, "bob")]))
        await job.step("buy", stage.do, winner)
        await job.sleep("rest", DAY)
        return winner

    assert [stage.play(quote).result] == stage.effects


# -- leaving ---------------------------------------------------------------------------------------


def test_suspension_is_never_a_value_and_nothing_begins_or_commits_after_it(stage):
    seen = []

    async def order(job: Job):
        try:
            both = [job.spawn(name, job.sleep, name, DAY) for name in "ab"]
            seen.append(await job.wait_all(both, return_exceptions=True))
        except BaseException:
            for _ in range(2):
                try:
                    await job.step("cleanup", stage.do, "cleanup")
                except BaseException:
                    seen.append("refused")
            async with job.transaction() as conn:
                await conn.execute(EMPTY_WRITE)

    stage.start(order)
    assert (stage.events, stage.status, stage.effects, seen) == (["waiting"], "queued", [], ["refused"] * 2)
    assert stage.finish().status == "done"
    assert seen[-1] == [None, None]


async def serve_for_ever(requests):
    while True:
        (await requests.get()).set_result("served")


async def test_a_task_that_knows_nothing_of_the_job_outlives_it():
    requests = asyncio.Queue()

    @handler("stage.lazy")
    async def lazy(job: Job):
        lazy.task = asyncio.create_task(serve_for_ever(requests))
        await job.sleep("rest", DAY)

    assert (await run_async(lazy)).event == "waiting"
    requests.put_nowait(answer := asyncio.Future())
    assert await asyncio.wait_for(answer, 30) == "served"
    lazy.task.cancel()


def test_a_branch_that_waits_for_a_lock_of_others_keeps_the_job(stage):
    async def order(job: Job):
        lock = asyncio.Lock()
        await lock.acquire()
        threading.Timer.__init__(timer, 0.1, asyncio.get_running_loop().call_soon_threadsafe, [lock.release])
        await job.step("let another job have the lock", timer.start)

        async def second():
            async with lock:
                await job.step("after", stage.do, "after")

        await job.wait_all([job.spawn("go", job.wait_for, "go"), job.spawn("second", second)])

    timer = threading.Timer(0, print)
    assert stage.start(order).effects == ["after"]


def test_a_heartbeat_does_not_keep_the_job_for_ever(stage):
    async def order(job: Job):
        async def beat():
            while True:
                await asyncio.sleep(0.01)

        heart = asyncio.create_task(beat())
        try:
            return await job.wait_for("go")
        finally:
            heart.cancel()

    assert stage.start(order).events == ["waiting"]
    assert stage.signal("go", 1).result == 1


def test_a_branch_that_is_left_behind_finishes_its_steps(stage):
    async def order(job: Job):
        async def later():
            await job.step("one", stage.do, "one")
            await asyncio.sleep(0.01)
            await job.step("two", stage.do, "two")
            await job.wait_for("never")

        job.spawn("later", later)

    assert (stage.play(order).events, stage.effects) == (["done"], ["one", "two"])


def test_the_job_does_not_end_before_a_branch(stage):
    async def work(job: Job):
        job.spawn("later", job.sleep, "long", DAY)
        async with job.transaction() as conn:
            await conn.execute(EMPTY_WRITE)

    assert "would finish the job while this branch" in stage.play(work).error("step")


@pytest.mark.parametrize("fails", [False, True])
def test_a_thread_that_a_step_leaves_running_does_not_hold_its_job(stage, fails):
    closed, pollers = threading.Event(), []

    def connect():
        pollers.append(ThreadPoolExecutor(1).submit(closed.wait, 20))
        if fails:
            raise ConnectionError

    def work(job: Job):
        with suppress(ConnectionError):
            job.step("connect", connect)

    stage.play(work).done()
    assert not pollers[0].done()
    closed.set()


def test_a_task_that_is_no_part_of_the_job_ends_although_the_job_suspends_just_then(stage):
    async def order(job: Job):
        async def charge():
            tasks[0].get_loop().call_soon(told.set)
            raise Cancel("declined")

        told = asyncio.Event()
        tasks.append(asyncio.create_task(told.wait()))
        await job.step("charge", charge)

    tasks = []
    stage.play(order).error("cancel")
    assert tasks[0].result() is True


def test_a_handler_without_steps_does_not_wait_for_a_thread_without_steps(stage):
    go_on = threading.Event()

    def report(job: Job):
        def upload():
            time.sleep(0)
            assert go_on.wait(60)
            stage.do("uploaded", job.kind)

        threads.append(threading.Thread(target=upload))
        threads[0].start()

    threads = []
    assert stage.play(report).done() == []
    go_on.set()
    threads[0].join()


def test_a_step_of_a_thread_that_comes_after_the_end_does_not_run(stage):
    go_on, futures = threading.Event(), []

    def report(job: Job):
        def upload():
            assert go_on.wait(60)
            job.step("upload", stage.do, "uploaded")

        futures.append(pool.submit(upload))

    with ThreadPoolExecutor() as pool:
        stage.play(report).done()
        go_on.set()
    assert (type(futures[0].exception()), stage.effects) == (Waiting, [])


@pytest.mark.parametrize("plain", [False, True])
def test_a_branch_on_its_way_to_the_first_step_of_the_job_gets_there(stage, plain):
    async def on_loop(job: Job):
        async def mail():
            await asyncio.sleep(0.02)
            await job.step("mail", stage.do, "mailed")

        job.spawn("mail", mail)

    def in_thread(job: Job):
        def mail():
            time.sleep(0.02)
            job.step("mail", stage.do, "mailed")

        job.spawn("mail", mail)

    assert stage.play(in_thread if plain else on_loop).done() == ["mailed"]


# -- replays ---------------------------------------------------------------------------------------


def test_branches_that_are_started_in_another_order_find_their_steps(stage):
    async def bill(job: Job):
        async def one(who):
            return who, await job.step("charge", stage.do, who), await job.step("number", lambda: len(stage.effects))

        found = sorted(await job.wait_all(job.spawn("one", one, who, item=who) for who in turned(job, "abc", "cab")))
        assert seen.setdefault("first", found) == found
        await job.sleep("rest", DAY)

    seen = {}
    assert (stage.play(bill).status, sorted(stage.effects)) == ("done", ["a", "b", "c"])


def test_no_argument_is_stored(stage):
    async def order(job: Job):
        await job.step("charge", lambda _: None, "swordfish")
        await job.wait_for("go")

    [(text,)] = stage.start(order).conn.execute("select string_agg(s::text, '') from supervisor.step s")
    assert "charge" in text
    assert "swordfish" not in text


def test_a_branch_may_await_something_else_only_in_replays(stage):
    async def order(job: Job):
        async def one(who):
            await job.step("charge", stage.do, who)
            if job.token > 1:
                await asyncio.sleep(0.01)

        await job.wait_all([job.spawn("one", one, who) for who in ("ann", "bob")])
        for _ in range(3):
            await job.sleep("rest", DAY)

    assert (stage.play(order).status, sorted(stage.effects)) == ("done", ["ann", "bob"])


def test_a_wait_beside_a_step_that_never_works_does_not_renew_the_attempts(stage):
    async def order(job: Job):
        def charge():
            stage.do("charge")
            raise Cancel("no end") if len(stage.effects) > 50 else OSError("declined")

        paying = job.spawn("charge", lambda: job.step("charge", charge, attempts=2, backoff=Backoff(60, 60)))
        await job.wait_all([job.spawn("paid", job.wait_for, "paid"), paying])

    assert "declined" in stage.play(order, max_attempts=3).error("attempts")
    assert len(stage.effects) == 6


def test_after_an_undo_all_steps_of_a_pool_keep_the_keys_of_their_items(stage):
    keys = []

    async def undo(job: Job, ended: Ended):
        await job.undo(ended.steps[0], int)

    async def work(job: Job):
        async def book(item):
            await job.step("book", lambda item: keys.append((item, job.step_key())), item)

        await job.step("open", int)
        await job.wait_all([job.spawn("book", book, item, item=item) for item in turned(job, "ab", "ba")])
        if job.token == 1:
            raise Cancel("gives up")

    stage.play(work, when_dead=handler("branches.undo")(undo)).retry().done()
    assert sorted(keys[:2]) == sorted(keys[2:])
