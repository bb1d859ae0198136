"""Each task and thread has its own steps and keys, and a later run sees what the first one saw, in the same order."""

import asyncio
import queue
import threading
import time
from concurrent.futures import FIRST_COMPLETED, ThreadPoolExecutor, wait
from datetime import UTC, datetime

import anyio
import pytest

from supervisor import Backoff, Cancel, Job, handler
from supervisor.durable.branches import tree
from supervisor.durable.inferred.branch_states import BranchStates
from supervisor.testing import run_async
from tests.db.shared import shares_db
from tests.durable.stage import DAY, db, shared_dbs, stage, turned  # noqa: F401
from tests.support.waiting import wait_until

pytestmark = shares_db
# ruff: noqa: F811 - the fixtures


@pytest.mark.parametrize("how", ["gather", "group"])
def test_branches_that_arrive_in_another_order_keep_their_values(stage, how):
    async def bill(job: Job):
        async def one(who, seconds):
            await asyncio.sleep(seconds)
            token = await job.step("token", lambda: stage.do("token", len(stage.effects)))
            return await job.step("charge", stage.do, "charge", who, token)

        both = [one("ann", turned(job, 0.03, 0)), one("bob", turned(job, 0, 0.03))]
        if how == "gather":
            receipts = await asyncio.gather(*both)
        else:
            async with asyncio.TaskGroup() as group:
                tasks = [group.create_task(each) for each in both]
            receipts = [task.result() for task in tasks]
        seen.append(receipts)
        await job.sleep("rest", DAY)
        return receipts

    seen = []
    assert stage.play(bill).result == seen[0] == seen[1]
    assert len(stage.effects) == 4


@pytest.mark.parametrize("key_is_argument", [False, True])
def test_a_pool_whose_workers_get_other_items_does_each_once_with_its_own_key(stage, key_is_argument):
    keys = {}

    async def pool(job: Job):
        items, results = iter(range(6)), {}

        def charge(item, key=None):
            keys.setdefault(item, set()).add(key or job.step_key())
            return stage.do("charge", item)

        async def worker(slow):
            await asyncio.sleep(0.02 * slow)
            for item in items:
                key = [job.step_key("charge")] if key_is_argument else []
                charged = await job.step("charge", charge, item, *key)
                await job.sleep("pause", 60)
                results[item] = [charged, await job.step("number", lambda: stage.do(len(stage.effects)))]
                assert first.setdefault(item, results[item]) == results[item]
                await asyncio.sleep(0.01 * ((slow + job.token) % 3))

        await asyncio.gather(*(worker((number + job.token) % 3) for number in range(3)))
        return [results[item][0] for item in range(6)]

    first = {}
    assert stage.play(pool).result == [f"charge {item}" for item in range(6)]
    assert len(stage.effects) == 12
    assert len(set().union(*keys.values())) == 6


def test_steps_that_the_handler_starts_side_by_side_have_different_keys(stage):
    async def bill(job: Job):
        return await asyncio.gather(*(job.step("charge", lambda: job.step_key("charge")) for _ in range(3)))

    assert len(set(stage.play(bill).result)) == 3


def test_threads_keep_their_values_and_keys_and_wait_side_by_side(stage):
    def bill(job: Job):
        def one(who):
            time.sleep(0.01 * ((who + job.token) % 3))
            key = job.step("key", lambda: stage.do(job.step_key()))
            assert first.setdefault(who, key) == key
            job.sleep("rest", DAY * (who + 1))
            return job.step("charge", stage.do, "charge", who)

        with ThreadPoolExecutor(2) as pool:
            return list(pool.map(one, range(4)))

    first = {}
    assert stage.play(bill).result == [f"charge {who}" for who in range(4)]
    assert len(set(stage.effects)) == len(stage.effects) == 8


def test_a_thread_beside_a_wait_goes_on(stage):
    def order(job: Job):
        def remind():
            job.sleep("patience", DAY)
            job.step("remind", stage.do, "remind")

        thread = threading.Thread(target=remind)
        thread.start()
        answer = job.wait_for("approval")
        thread.join()
        return answer

    assert stage.play(order).effects == ["remind"]
    assert stage.signal("approval", "yes").result == "yes"


def test_a_thread_of_an_async_handler_has_steps_too(stage):
    async def order(job: Job):
        def plain():
            job.sleep("patience", DAY)
            return job.step("remind", stage.do, "remind")

        return await asyncio.gather(asyncio.to_thread(plain), job.wait_for("approval"))

    assert stage.play(order).effects == ["remind"]
    assert stage.signal("approval", "yes").result == ["remind", "yes"]


# -- races -----------------------------------------------------------------------------------------


@pytest.mark.parametrize("cancels", [True, False])
def test_the_branch_that_came_first_comes_first_again(stage, cancels):
    async def race(job: Job):
        async def one(who, seconds):
            await job.step("ask", stage.do, "ask", who)
            await asyncio.sleep(seconds)
            return who

        tasks = [
            asyncio.create_task(one("a", turned(job, 0, 0.05))),
            asyncio.create_task(one("b", turned(job, 0.3, 0))),
        ]
        done, left = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        for task in left if cancels else ():
            task.cancel()
        await job.sleep("rest", DAY)
        return [task.result() for task in done]

    assert stage.play(race).result == ["a"]


def test_the_thread_that_came_first_comes_first_again(stage):
    def race(job: Job):
        def one(who, seconds):
            job.step("ask", stage.do, "ask", who)
            time.sleep(seconds)
            return who

        with ThreadPoolExecutor(2) as pool:
            futures = [pool.submit(one, "a", turned(job, 0, 0.1)), pool.submit(one, "b", turned(job, 0.5, 0))]
            done, _ = wait(futures, return_when=FIRST_COMPLETED)
        job.sleep("rest", DAY)
        return [future.result() for future in done]

    assert stage.play(race).result == ["a"]


@pytest.mark.parametrize("how", ["wait", "first", "plain"])
def test_the_first_of_two_signals_wins_for_good(stage, how):
    async def order(job: Job):
        if how == "first":
            winner = (await job.wait_for_first(["yes", "no"])).value
        else:
            tasks = [asyncio.ensure_future(job.wait_for(name)) for name in ("yes", "no")]
            done, left = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            left.pop().cancel()
            winner = done.pop().result()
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


@pytest.mark.parametrize("how", ["timeout", "wait_for"])
def test_a_timeout_that_cancelled_a_step_does_so_again(stage, how):
    async def slow():
        stage.do("slow")
        await asyncio.sleep(60)

    async def order(job: Job):
        try:
            if how == "timeout":
                async with asyncio.timeout(turned(job, 0.05, 3600)):
                    await job.step("slow", slow)
            else:
                await asyncio.wait_for(job.step("slow", slow), turned(job, 0.05, 3600))
        except TimeoutError:
            await job.step("instead", stage.do, "instead")
        await job.sleep("rest", DAY)

    assert stage.play(order).done() == ["slow", "instead"]


@pytest.mark.parametrize(("sent", "result"), [(True, "yes"), (False, "too late")])
def test_a_timeout_counts_the_time_that_the_job_waits(stage, sent, result):
    async def order(job: Job):
        try:
            async with asyncio.timeout(3 * DAY):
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


@pytest.mark.parametrize("how", ["future", "step", "wait"])
def test_a_branch_that_was_not_done_in_time_is_not_done_then_in_a_replay(stage, how):
    def plain(job: Job):
        with ThreadPoolExecutor(1) as pool:
            late = bool(wait([pool.submit(job.step, "quote", time.sleep, 0.6)], timeout=0.05).not_done)
        job.sleep("rest", DAY)
        return late

    async def order(job: Job):
        task = asyncio.create_task(job.step("quote", asyncio.sleep, 0.6) if how == "step" else job.sleep("nap", DAY))
        await asyncio.sleep(0.05)
        late = not task.done()
        await task
        await job.sleep("rest", DAY)
        return late

    assert stage.play(plain if how == "future" else order).result is True


# -- leaving ---------------------------------------------------------------------------------------


def test_suspension_is_never_a_value_and_nothing_begins_or_commits_after_it(stage):
    seen = []

    async def order(job: Job):
        try:
            seen.append(await asyncio.gather(job.sleep("a", DAY), job.sleep("b", DAY), return_exceptions=True))
        except BaseException:
            for _ in range(2):
                try:
                    await job.step("cleanup", stage.do, "cleanup")
                except BaseException:
                    seen.append("refused")
            async with job.transaction():
                pass

    stage.start(order)
    assert (stage.events, stage.status, stage.effects, seen) == (["waiting"], "queued", [], ["refused"] * 2)
    assert stage.finish().status == "done"
    assert seen[-1] == [None, None]


@pytest.mark.parametrize("meeting", ["event", "queue", "semaphore", "shield"])
def test_branches_that_wait_for_each_other_let_the_job_suspend(stage, meeting):
    async def order(job: Job):
        event, items, turns = asyncio.Event(), asyncio.Queue(), asyncio.Semaphore(1)

        async def first():
            async with turns:
                await asyncio.shield(job.wait_for("go")) if meeting == "shield" else await job.wait_for("go")
            event.set()
            items.put_nowait(1)

        async def second():
            await {"queue": items.get, "semaphore": turns.acquire}.get(meeting, event.wait)()
            await job.step("after", stage.do, "after")

        await asyncio.gather(first(), second())

    assert stage.start(order).conn.execute("select run_at > now() + '1000 years' from supervisor.job").fetchone()[0]
    assert (stage.signal("go").status, stage.effects) == ("done", ["after"])


def test_threads_that_wait_for_each_other_let_the_job_suspend_and_see_no_value(stage):
    def order(job: Job):
        items = queue.Queue()

        def work():
            while (item := items.get()) is not None:
                job.step("work", stage.do, item)

        thread = threading.Thread(target=work)
        thread.start()
        items.put("first")
        with ThreadPoolExecutor(1) as pool:
            seen.append(pool.submit(job.sleep, "rest", DAY).exception())
        items.put("second")
        items.put(None)
        thread.join()

    seen = []
    assert stage.play(order).done() == ["first", "second"]
    assert (stage.events, seen) == (["waiting", "done"], [None])


def test_threads_of_anyio_and_of_a_private_event_loop_have_steps(stage):
    async def by_anyio(job: Job):
        await anyio.to_thread.run_sync(job.step, "one", stage.do, "one")
        await anyio.to_thread.run_sync(job.sleep, "rest", DAY)

    def private(job: Job):
        async def main():
            await asyncio.gather(*(asyncio.to_thread(job.step, "each", stage.do, number) for number in range(3)))

        asyncio.run(main())
        job.sleep("rest", DAY)

    assert stage.play(by_anyio).done() == ["one"]
    assert sorted(stage.play(private).done()) == ["0", "1", "2", "one"]
    assert stage.events == ["waiting", "done"] * 2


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

        await asyncio.gather(job.wait_for("go"), second())

    timer = threading.Timer(0, print)
    assert stage.start(order).effects == ["after"]


def test_a_heartbeat_does_not_keep_the_job_for_ever(stage, monkeypatch):
    monkeypatch.setattr("supervisor.durable.inferred.busy_branches.SHORT_S", 0.1)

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
    assert stage.ran[0].due_in_s < 3600, "it looks again"
    assert stage.signal("go", 1).result == 1


def test_a_task_that_is_left_behind_finishes_its_steps(stage):
    async def order(job: Job):
        async def later():
            await job.step("one", stage.do, "one")
            await asyncio.sleep(0.01)
            await job.step("two", stage.do, "two")
            await job.wait_for("never")

        order.task = asyncio.create_task(later())

    assert (stage.play(order).events, stage.effects) == (["done"], ["one", "two"])


# -- what cannot be known --------------------------------------------------------------------------


def test_arguments_may_differ_if_one_branch_uses_the_name(stage):
    async def report(job: Job):
        async def daily():
            for _ in range(3):
                await job.step("send", lambda *_: stage.do("sent"), datetime.now(UTC), job.token, object())
                await job.sleep("a day", DAY)
                await job.sleep("and a night", DAY)

        await asyncio.gather(daily(), job.sleep("beside", 3 * DAY))

    assert (stage.play(report).status, stage.effects) == ("done", ["sent"] * 3)


def test_a_shared_name_with_other_arguments_stops_the_job_before_any_effect(stage):
    async def bill(job: Job):
        async def one(who):
            await job.step("charge", lambda who, _: stage.do(who), who, job.token)

        await asyncio.gather(one("ann"), one("bob"))
        await job.sleep("rest", DAY)
        await job.step("close", stage.do, "close")

    assert "step 'charge' of kind" in stage.play(bill).error("step")
    assert sorted(stage.effects) == ["ann", "bob"]


@pytest.mark.parametrize("later", ["ba", "cab", "bc"])
def test_a_loop_over_another_order_stops_the_job_before_any_effect(stage, later):
    async def bill(job: Job):
        for who in turned(job, "ab", later):
            await job.step("charge", stage.do, who)
        await job.sleep("rest", DAY)

    assert "in another order" in stage.play(bill).error("step")
    assert stage.effects == ["a", "b"]


def test_branches_that_are_started_in_another_order_find_their_steps(stage):
    async def bill(job: Job):
        async def one(who):
            return who, await job.step("charge", stage.do, who), await job.step("number", lambda: len(stage.effects))

        found = sorted(await asyncio.gather(*map(one, turned(job, "abc", "cab"))))
        assert seen.setdefault("first", found) == found
        await job.sleep("rest", DAY)

    seen = {}
    assert (stage.play(bill).status, sorted(stage.effects)) == ("done", ["a", "b", "c"])


def test_a_diverging_handler_with_branches_stops_before_any_effect(stage):
    async def order(job: Job):
        await asyncio.gather(job.step("a", stage.do, "a"), job.step("b", stage.do, "b"))
        way = turned(job, "refund", "ship")
        await job.step(way, stage.do, way)
        await job.sleep("rest", DAY)

    assert "step 'refund'" in stage.play(order).error("step")
    assert "but the code now calls 'ship'" in stage.error("step")
    assert sorted(stage.effects) == ["a", "b", "refund"]


def test_after_a_change_of_code_steps_are_skipped_and_none_is_repeated(stage):
    async def order(job: Job):
        async def one(who):
            await job.step(turned(job, "old", "new"), stage.do, turned(job, "old", "new"), who)
            await job.step(f"charge {who}", lambda _: stage.do("charge", who), job.token)

        await asyncio.gather(one("ann"), one("bob"))
        await job.sleep("rest", DAY)

    stage.start(order).conn.execute(
        r"update supervisor.step set origin = regexp_replace(origin, '^(\S+ \S+) \S+', '\1 x')"
    )
    assert stage.finish().status == "done"
    assert sorted(stage.effects) == [f"{what} {who}" for what in ("charge", "new", "old") for who in ("ann", "bob")]


def test_no_argument_is_stored(stage):
    async def order(job: Job):
        await job.step("charge", lambda _: None, "swordfish")
        await job.wait_for("go")

    [(text,)] = stage.start(order).conn.execute("select string_agg(s::text, '') from supervisor.step s")
    assert "charge" in text
    assert "swordfish" not in text


def test_a_branch_at_a_semaphore_keeps_its_step_that_has_no_arguments(stage):
    async def bill(job: Job):
        room = asyncio.Semaphore(1)

        async def one(who, seconds):
            await asyncio.sleep(seconds)
            async with room:
                step = job.step_transaction("book")
                async with step as conn:
                    await conn.execute("select")
                    step.value = stage.do("book", who)
                await job.sleep("rest", 0 if who == "bob" else DAY)
            return step.value

        return await asyncio.gather(one("ann", turned(job, 0, 0.05)), one("bob", turned(job, 0.05, 0)))

    assert stage.play(bill).result == ["book ann", "book bob"]
    assert stage.effects == ["book ann", "book bob"]


def test_a_branch_may_await_something_else_only_in_replays(stage):
    async def order(job: Job):
        async def one(who):
            await job.step("charge", stage.do, who)
            if job.token > 1:
                await asyncio.sleep(0.01)

        await asyncio.gather(one("ann"), one("bob"))
        for _ in range(3):
            await job.sleep("rest", DAY)

    assert (stage.play(order).status, sorted(stage.effects)) == ("done", ["ann", "bob"])


def test_as_completed_has_the_same_order_in_each_run_although_it_starts_a_set(stage):
    async def order(job: Job):
        async def one(number):
            return number

        await job.step("begin", stage.do, "begin")
        kept.append(all_ := [one(number) for number in range(20)])  # so that each run has other addresses
        seen.append([await each for each in asyncio.as_completed(all_)])
        await job.sleep("rest", DAY)

    kept, seen = [], []
    assert stage.play(order).status == "done"
    assert seen[0] == seen[1]


def test_a_job_suspends_while_wait_for_waits_for_the_clean_up_of_its_branch(stage):
    async def order(job: Job):
        async def hold():
            try:
                await job.wait_for("paid")
            finally:
                await job.sleep("cool down", DAY)

        try:
            await asyncio.wait_for(hold(), 0.05)
        except TimeoutError:
            return "late"

    assert stage.play(order).result == "late"


def test_a_wait_beside_a_step_that_never_works_does_not_renew_the_attempts(stage):
    async def order(job: Job):
        def charge():
            stage.do("charge")
            raise Cancel("no end") if len(stage.effects) > 50 else OSError("declined")

        await asyncio.gather(job.wait_for("paid"), job.step("charge", charge, attempts=2, backoff=Backoff(60, 60)))

    assert "declined" in stage.play(order, max_attempts=3).error("attempts")
    assert len(stage.effects) == 6


def test_a_thread_that_starts_another_one_is_not_interrupted(stage, monkeypatch):
    """Python 3.11 may give its error to the new thread, and then the work of that one never ends."""

    def order(job: Job):
        branch = tree.running[threading.get_ident()]

        def look(thread, begin=threading.Thread._bootstrap_inner):
            try:
                wait_until(lambda: thread._started._cond._waiters, 5, "the handler waits for its new thread")
                found.append(BranchStates(branch.tree).condition_of(branch))
            finally:
                begin(thread)

        with monkeypatch.context() as patch, ThreadPoolExecutor(1) as pool:
            patch.setattr(threading.Thread, "_bootstrap_inner", look)
            pool.submit(int)

    found = []
    assert (stage.play(order).status, found) == ("done", [None])
