"""A later run passes locks, and sees branches end, in the order of the first one, however long its awaits take."""

import asyncio
import threading
from asyncio import wait_for
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import pytest
from psycopg_pool import PoolTimeout

from supervisor import Cancel, Job
from supervisor.db.queries import testing as testing_sql
from supervisor.inline import job_services
from tests.db.shared import shares_db
from tests.durable.stage import DAY, db, shared_dbs, stage, turned  # noqa: F401

pytestmark = shares_db
# ruff: noqa: F811 - the fixtures


class Customer:
    """All of them have the same digest."""

    def __init__(self, name):
        self.country, self._name = "NL", name


@pytest.mark.parametrize("kind", [asyncio.Lock, asyncio.Semaphore, asyncio.BoundedSemaphore, asyncio.Condition])
def test_tasks_pass_a_lock_in_the_same_order_though_nothing_tells_their_steps_apart(stage, kind):
    async def bill(job: Job):
        room, order = kind(), []

        async def one(who, seconds):
            await asyncio.sleep(seconds)
            async with room:
                order.append(await job.step("charge", lambda customer: stage.do(customer._name), Customer(who)))
                async with job.step_transaction(f"book {job.id}") as conn:
                    await conn.execute("select")
                    stage.do("book", who)
                await job.sleep("rest", DAY)

        await asyncio.gather(one("ann", turned(job, 0, 0.05)), one("bob", turned(job, 0.05, 0)))
        return order

    assert stage.play(bill).result == ["ann", "bob"]
    assert stage.effects == ["ann", "book ann", "bob", "book bob"]


def test_tasks_that_acquire_and_release_by_hand_let_the_job_suspend_and_keep_their_order(stage):
    async def bill(job: Job):
        room = asyncio.Lock()

        async def one(who, seconds):
            await asyncio.sleep(seconds)
            await room.acquire()
            try:
                await job.step("charge", lambda customer: stage.do(customer._name), Customer(who))
                await job.sleep("rest", DAY)
            finally:
                room.release()

        await asyncio.gather(one("ann", turned(job, 0, 0.05)), one("bob", turned(job, 0.05, 0)))

    assert stage.play(bill).done() == ["ann", "bob"]


def _threads(stage, room, *, adds):
    """The first run lets ann take *room* first, and later ones bob. With *adds*, each step gets the sum so far."""

    def bill(job: Job):
        total, taken = [0], threading.Event()

        def one(who, amount):
            if who != turned(job, "ann", "bob"):
                taken.wait(0.5)
            with room:
                taken.set()
                before = total[0] if adds else 0
                total[0] = job.step(f"add {who}", lambda old: stage.do(who) and old + amount, before)

        with ThreadPoolExecutor(2) as pool:
            list(pool.map(one, ["ann", "bob"], [1, 10]))
        job.sleep("rest", DAY)
        return total[0]

    return stage.play(bill)


def test_threads_pass_a_semaphore_in_the_same_order(stage):
    assert _threads(stage, threading.Semaphore(), adds=True).result == 11
    assert stage.effects == ["ann", "bob"]


@pytest.mark.parametrize("kind", [threading.Lock, threading.RLock])
def test_threads_that_pass_a_plain_lock_in_another_order_repeat_nothing(stage, kind):
    assert _threads(stage, kind(), adds=False).done() == ["ann", "bob"]


def test_a_lock_order_that_changes_the_arguments_of_a_step_stops_the_job(stage):
    assert "acquired a lock in a different order" in _threads(stage, threading.Lock(), adds=True).error("step")
    assert stage.effects == ["ann", "bob"]


def test_a_replay_lets_as_many_through_a_semaphore_as_the_first(stage):
    async def crawl(job: Job):
        room, all_in = asyncio.Semaphore(3), asyncio.Barrier(3)

        async def one(page):
            async with room, asyncio.timeout(5):
                await all_in.wait()
                await job.step("save", stage.do, page)

        await asyncio.gather(*map(one, range(6)))
        await job.sleep("rest", DAY)

    assert sorted(stage.play(crawl).done()) == list("012345")


def test_a_branch_that_ended_at_once_in_the_first_run_comes_first_again(stage):
    async def quotes(job: Job):
        async def one(who, seconds):
            await job.sleep("ask", DAY)
            if seconds:
                await asyncio.sleep(seconds)
            return who

        tasks = [asyncio.create_task(one("ann", 0.05 * (job.token > 2))), asyncio.create_task(one("bob", 0))]
        order = [await next_one for next_one in asyncio.as_completed(tasks)]
        await job.step("rank", stage.do, *order)
        await job.sleep("rest", DAY)
        return order

    assert stage.play(quotes).result == ["ann", "bob"]
    assert stage.effects == ["ann bob"]


@pytest.mark.parametrize("first", [0, 0.2])
def test_a_race_before_the_first_step_ends_alike_in_replays(stage, first):
    async def quote(job: Job):
        tasks = [asyncio.create_task(asyncio.sleep(turned(job, first, 0.2 - first), "ann"))]
        tasks += [asyncio.create_task(asyncio.sleep(0.1, "bob"))]
        [winner], _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        await job.step("buy", stage.do, winner.result())
        await job.sleep("rest", DAY)
        return winner.result()

    assert [stage.play(quote).result] == stage.effects


def test_a_timeout_that_did_not_fire_before_the_first_step_does_not_fire_in_a_replay(stage):
    async def order(job: Job):
        try:
            async with asyncio.timeout(turned(job, 60, 0.01)):
                await asyncio.sleep(0.05)
                await job.step("ship", stage.do, "ship")
        except TimeoutError:
            await job.step("refund", stage.do, "refund")
        await job.sleep("rest", DAY)

    assert stage.play(order).done() == ["ship"]


@pytest.mark.parametrize("later", [None, 0, 2])
@pytest.mark.parametrize("is_first", [True, False])
def test_a_timeout_that_has_fired_fires_again_however_soon_its_block_ends(stage, later, is_first):
    async def order(job: Job):
        if not is_first:
            await job.step("begin", int)
        try:
            async with asyncio.timeout(0.01):
                if (seconds := turned(job, 60, later)) is not None:
                    await asyncio.sleep(seconds)
            await job.step("ship", stage.do, "ship")
        except TimeoutError:
            await job.step("refund", stage.do, "refund")
        await job.sleep("rest", DAY)

    assert stage.play(order).done() == ["refund"]


@pytest.mark.parametrize("is_first", [True, False])
def test_a_limit_that_was_kept_stays_kept_although_its_branch_has_no_step_after_it(stage, is_first):
    async def order(job: Job):
        async def rest():
            await job.sleep("rest", DAY)
            await job.sleep("more", DAY)

        if not is_first:
            await job.step("begin", int)
        resting = asyncio.create_task(rest())
        try:
            async with asyncio.timeout(turned(job, 60, 0.001)):
                await asyncio.sleep(turned(job, 0, 0.1))
            seen = "in time"
        except TimeoutError:
            seen = "late"
        await resting
        return seen

    assert stage.play(order).result == "in time"


async def in_block(awaitable, seconds):
    async with asyncio.timeout(seconds):
        return await awaitable


async def until(awaitable, seconds):
    async with asyncio.timeout_at(asyncio.get_running_loop().time() + seconds):
        return await awaitable


async def rescheduled(awaitable, seconds):
    async with asyncio.timeout(None) as limit:
        limit.reschedule(asyncio.get_running_loop().time() + seconds)
        return await awaitable


LIMITS = {
    "timeout": in_block,
    "timeout_at": until,
    "reschedule": rescheduled,
    "wait_for": lambda awaitable, seconds: asyncio.wait_for(awaitable, seconds),  # noqa: PLW0108
    "imported by name": lambda awaitable, seconds: wait_for(awaitable, seconds),  # noqa: PLW0108
    "for a task": lambda awaitable, seconds: asyncio.wait_for(asyncio.create_task(awaitable), seconds),
    "as a task": lambda awaitable, seconds: asyncio.create_task(asyncio.wait_for(awaitable, seconds)),
}


@pytest.mark.parametrize("limited", LIMITS.values(), ids=LIMITS)
@pytest.mark.parametrize("later", [-1, 5])
@pytest.mark.parametrize("is_first", [True, False])
def test_a_limit_that_began_without_time_fires_again(stage, limited, later, is_first):
    async def order(job: Job):
        if not is_first:
            await job.step("begin", int)
        try:
            await limited(asyncio.sleep(turned(job, 60, 0.01)), turned(job, 0, later))
            await job.step("ship", stage.do, "ship")
        except TimeoutError:
            await job.step("refund", stage.do, "refund")
        await job.sleep("rest", DAY)

    assert stage.play(order).done() == ["refund"]


@pytest.mark.parametrize("limited", LIMITS.values(), ids=LIMITS)
@pytest.mark.parametrize("inside", ["nothing", "step", "function", "signal"])
def test_a_deadline_that_was_kept_stays_kept_when_a_replay_comes_after_it(stage, limited, inside):
    async def order(job: Job):
        async def pack():
            await job.step("pack", int)
            await job.step("label", int)

        work = {
            "nothing": lambda: asyncio.sleep(0.01),
            "step": lambda: job.step("pack", int),
            "function": pack,
            "signal": lambda: job.wait_for("paid"),
        }
        try:
            await limited(work[inside](), turned(job, 3600, -1))
            await job.step("ship", stage.do, "ship")
        except TimeoutError:
            await job.step("refund", stage.do, "refund")
        await job.sleep("rest", DAY)

    assert stage.start(order).signal("paid").finish().done() == ["ship"]


@pytest.mark.parametrize("new_in_run", [1, 2])
def test_wait_for_without_time_begins_nothing_in_any_run(stage, new_in_run):
    async def order(job: Job):
        async def charge():
            stage.do("begun")
            await job.step("charge", stage.do, "charge")

        if new_in_run == 2:
            await job.sleep("first", DAY)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(charge(), 0)
        known = asyncio.get_running_loop().create_future()
        known.set_result("tell")
        await job.step("tell", stage.do, await asyncio.wait_for(known, 0))
        await job.sleep("rest", DAY)

    assert stage.play(order).done() == ["tell"]
    with mock.patch("asyncio.wait_for") as mocked:
        assert isinstance(mocked, mock.AsyncMock)


def test_a_handler_without_steps_stores_nothing_and_only_a_replay_reads_once(stage, monkeypatch):
    read, load = [], job_services.ConnectionStore.load
    monkeypatch.setattr(
        job_services.ConnectionStore, "load", lambda of, run: read.append(run.job.token) or load(of, run)
    )
    monkeypatch.setattr(job_services.ConnectionStore, "store", None)

    async def crawl(job: Job):
        room = asyncio.Lock()

        async def one(page):
            async with room:
                await asyncio.sleep(0)

        await asyncio.gather(*map(one, range(3)))
        if job.token == 1:
            raise OSError("not now")

    assert (stage.play(crawl).status, read) == ("done", [2])


def test_an_error_that_a_branch_has_caught_stays_when_another_branch_fails_the_attempt(stage):
    notify, charge = stage.failing(1), stage.failing(1, OSError)

    async def order(job: Job):
        async def tell():
            try:
                return await job.step("notify", notify, "notify")
            except ValueError:
                return "untold"

        told = asyncio.create_task(tell())

        async def pay():
            await asyncio.wait([told])
            await job.step("charge", charge, "charge")

        await asyncio.create_task(pay())
        return told.result()

    assert stage.play(order).result == "untold"
    assert stage.effects == ["notify failed", "charge failed", "charge"]


def test_one_retry_tries_all_steps_whose_errors_a_gather_has_kept(stage):
    calls = [stage.failing(1) for _ in range(3)]

    async def order(job: Job):
        async def one(index):
            await job.step("send", calls[index], index)

        for end in await asyncio.gather(*map(one, range(3)), return_exceptions=True):
            if end is not None:
                raise end

    assert stage.play(order).events == ["failed", "done"]


def test_a_worker_of_a_pool_does_not_take_the_step_of_an_item_whose_worker_is_late(stage):
    async def bill(job: Job):
        items = iter(turned(job, ["ann", "bob"], ["bob", "ann"]))

        async def worker(days):
            for item in items:
                await job.sleep("wait", days * DAY)
                await job.step("mail", stage.do, await job.step("charge", stage.do, item), "to", item)
                await job.sleep("rest", 9 * DAY)

        await asyncio.gather(worker(0), worker(2))

    assert "several branches use this name" in stage.play(bill).error("step")
    assert stage.effects == ["ann", "ann to ann"]


def test_a_transaction_that_is_cancelled_twice_in_a_statement_leaves_the_connection_of_the_test_open(stage, db):
    async def order(job: Job):
        async def book():
            async with job.step_transaction("book") as conn:
                await conn.execute("select pg_sleep(60)")

        booking = asyncio.create_task(book())
        sleeps = "select wait_event = 'PgSleep' from pg_stat_activity where pid = %s"
        await asyncio.to_thread(db.wait_for, sleeps, True, params=[stage.conn.info.backend_pid])
        while booking.cancel():
            await asyncio.sleep(0)
        await job.step("tell", stage.do, "not booked")

    assert stage.play(order).done() == ["not booked"]


@pytest.mark.parametrize("how", ["for", "queue", "parameter"])
def test_transactions_of_a_pool_follow_their_items_though_they_share_a_name(stage, how):
    async def bill(job: Job):
        waiting, names, booked = asyncio.Queue(), ["ann", "bob"], {}
        for name in names:
            waiting.put_nowait({"name": name})
        items = iter(names)

        async def book(get_name):
            step = job.step_transaction("book")
            async with step as conn:
                await conn.execute("select")
                step.value = stage.do("book", get_name())
            booked[get_name()] = step.value
            await job.sleep("rest", DAY)

        async def by_name(name):
            await book(lambda: name)

        async def worker(seconds):
            await asyncio.sleep(seconds)
            while how == "queue" and not waiting.empty():
                item = await waiting.get()
                await book(lambda: item["name"])  # noqa: B023
            while how == "parameter" and names:
                await by_name(names.pop(0))
            for name in items if how == "for" else ():
                await book(lambda: name)  # noqa: B023

        await asyncio.gather(worker(turned(job, 0.0, 0.05)), worker(turned(job, 0.05, 0.0)))
        return booked

    assert stage.play(bill).result == {"ann": "book ann", "bob": "book bob"}
    assert stage.effects == ["book ann", "book bob"]


def test_transactions_in_a_loop_over_another_order_stop_the_job_before_any_effect(stage):
    async def bill(job: Job):
        for who in turned(job, ["ann", "bob"], ["bob", "ann"]):
            async with job.step_transaction("book") as conn:
                await conn.execute("select")
                stage.do("book", who)
            await job.sleep("rest", DAY)

    assert "another order" in stage.play(bill).error("step")
    assert stage.effects == ["book ann"]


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


def test_a_run_that_must_stop_while_the_start_of_its_step_is_stored_ends(stage, monkeypatch):
    store = job_services.ConnectionStore.store

    async def slowly(of, run, notes):
        await store(of, run, notes)
        run.deadline = 0.0 if run.job.token == 1 else run.deadline

    def order(job: Job):
        job.step("charge", stage.do, "charge", find=lambda _: None, find_after=0)

    monkeypatch.setattr(job_services.ConnectionStore, "store", slowly)
    assert stage.play(order).done() == ["charge"]


def test_one_retry_tries_the_steps_of_all_threads_whose_errors_nobody_has_read(stage):
    calls = [stage.failing(1) for _ in range(3)]

    def order(job: Job):
        with ThreadPoolExecutor(3) as pool:
            list(pool.map(lambda index: job.step("send", calls[index], index), range(3)))

    assert stage.play(order).events == ["failed", "done"]


def test_a_transaction_that_gets_no_connection_fails_the_attempt_and_is_no_error_to_act_on(stage, monkeypatch):
    errors, connection = [PoolTimeout("all are in use")], job_services.ConnectionStore.connection

    def scarce(of):
        if errors:
            raise errors.pop()
        return connection(of)

    async def order(job: Job):
        try:
            async with job.step_transaction("book") as conn:
                await conn.execute("select")
                stage.do("book")
        except Exception:
            await job.step("refund", stage.do, "refund")

    monkeypatch.setattr(job_services.ConnectionStore, "connection", scarce)
    assert (stage.play(order).done(), stage.events) == (["book"], ["failed", "done"])


def test_a_pool_that_ended_first_ends_first_again_although_another_worker_gets_the_last_item(stage):
    async def order(job: Job):
        items = iter(range(3))

        async def worker(seconds):
            for _item in items:
                await job.sleep("pack", DAY)
                await asyncio.sleep(seconds)

        async def pool():
            late = job.token > 3
            await asyncio.gather(worker(0.05 * late), worker(0.05 * (not late)))
            return "packed"

        async def pay():
            await job.sleep("pay", 5 * DAY)
            return "paid"

        ends = [await one for one in asyncio.as_completed([asyncio.create_task(pool()), asyncio.create_task(pay())])]
        await job.sleep("rest", DAY)
        return ends

    assert stage.play(order).result == ["packed", "paid"]


def test_time_that_passes_in_a_test_does_not_put_off_a_wait_that_is_just_over(stage):
    async def order(job: Job):
        await asyncio.gather(job.sleep("short", 60), job.sleep("long", 9 * DAY))

    conn = stage.start(order).conn
    conn.execute("update supervisor.step set until = now() where name = 'short'")
    conn.execute(testing_sql._LATER.format(schema="supervisor"), [60, None, None])
    assert conn.execute("select run_at <= clock_timestamp() from supervisor.job").fetchone() == (True,)


@pytest.mark.parametrize("sleeper", ["parent", "sibling"])
def test_a_step_with_a_changing_argument_lets_no_sleep_end_before_its_turn(stage, sleeper):
    async def order(job: Job):
        seen = []

        async def charge():
            await job.step("charge", lambda run: stage.do("charged"), job.token)
            seen.append("charged")

        async def rest(days):
            await job.sleep("rest", days * DAY)

        async def pay():
            nap = asyncio.create_task(job.sleep("rest", DAY))
            nap.add_done_callback(lambda _: seen.append("rested") if sleeper == "parent" else None)
            await asyncio.gather(charge(), nap)

        async def remind():
            await rest(1 if sleeper == "sibling" else 2)
            seen.append("reminded")

        await asyncio.gather(pay(), remind())
        await job.sleep("at last", DAY)
        return seen[0]

    assert stage.play(order).result == "charged"
