"""A job that the queue creates again has the same idempotency keys, and two jobs never share one.

A transaction that is rolled back stands for the time after a backup: the jobs that follow get other ids and times.
"""

import json
from contextlib import contextmanager
from datetime import UTC, datetime

import psycopg
import pytest

from supervisor import (
    Cancel,
    ChildJob,
    Ended,
    Job,
    SyncJob,
    enqueue,
    handler,
    retry_jobs,
    workflow,
)
from supervisor.errors import JobsFailed
from supervisor.schedules import add_schedule, run_schedule
from supervisor.testing import drain
from tests.support.database import Database
from tests.support.pages import examples
from tests.support.registry import own_registry  # noqa: F401

TICK = datetime(2026, 2, 1, tzinfo=UTC)
FIRE = (
    "select e.id from supervisor.schedule s, supervisor.enqueue_ticks(s, array[%s::timestamptz], '{}') e"
    " where s.name = 'bill:7'"
)
DECLARE = "select supervisor.declare_schedules('{}', '[]', 60)"


class Shop:
    def __init__(self, db):
        self.conn, self.calls, self.customers = db.connect(), [], ["ann", "bob"]

        @handler("charge")
        def charge(job: Job, customer: str) -> str:
            self.calls.append((f"charge {customer}", job.step_key("charge")))
            if customer == "broke":
                raise Cancel("declined")
            return customer

        self.charge = charge

    def call(self, job: Job, what: str) -> str:
        self.calls.append((what, job.step_key()))
        return what

    def charge_all(self, job):
        return job.gather("pay", [self.charge.new_job(customer) for customer in self.customers])

    def run(self):
        self.calls.clear()
        drain(self.conn)
        return sorted(self.calls)

    @contextmanager
    def lost(self):
        with self.conn.transaction():
            yield
            raise psycopg.Rollback

    def twice(self, customers_after_restore=None):
        with self.lost():
            before = self.run()
        self.customers = customers_after_restore or self.customers
        return before, self.run()


@pytest.fixture
def shop(db):
    return Shop(db)


def all_differ(calls):
    return len({key for _, key in calls}) == len(calls)


def billed(shop, tick=TICK):
    add_schedule(shop.conn, "bill:7", "charge", {"customer": "ann"}, cron="0 0 1 * *")
    shop.conn.execute(FIRE, [tick])
    [(_, key)] = shop.run()
    return key


def test_a_scheduled_run_has_the_keys_of_its_tick_and_its_database(shop, server):
    add_schedule(shop.conn, "first", "charge", {"customer": "bo"}, cron="0 0 1 * *")
    with shop.lost():
        lost = billed(shop)
    assert billed(shop) == lost != billed(shop, TICK.replace(month=3))
    of_the_same_template = Database.create(server)
    try:
        shop.conn = of_the_same_template.connect()
        assert billed(shop) != lost
    finally:
        of_the_same_template.drop()


def test_a_copy_of_the_database_gets_its_own_keys_by_the_manual(shop):
    add_schedule(shop.conn, "first", "charge", {"customer": "bo"}, cron="0 0 1 * *")
    with shop.lost():
        original = billed(shop)
    [statement] = examples("reference/workflows.md", __file__)
    shop.conn.execute(statement.code)
    assert billed(shop) != original


@pytest.mark.parametrize("notice", [DECLARE, FIRE.replace("%s", "'2020-01-01'")], ids=["a supervisor", "a run"])
def test_a_copy_under_another_name_has_its_own_keys_for_later_ticks_only(db, shop, notice):
    def keys(*ticks):
        with shop.lost():
            shop.conn.execute("select supervisor.cancel_job(array(select id from supervisor.job))")
            return [billed(shop, tick) for tick in ticks]

    def copy():
        db.execute("update supervisor.migration set salt_database = 'original'")
        db.execute(notice)

    add_schedule(shop.conn, "bill:7", "charge", {"customer": "ann"}, cron="0 0 1 * *")
    future = TICK.replace(year=2100)
    original = keys(TICK, future)
    db.execute(notice)
    assert keys(TICK, future) == original, "under the same name"

    copy()
    between = db.value("select clock_timestamp()")
    first = keys(TICK, future, between)
    copy()
    second = keys(TICK, future, between)

    assert original[0] == first[0] == second[0]
    assert len({original[1], first[1], second[1]}) == 3
    assert first[2] == second[2]
    db.execute(notice)
    assert keys(TICK, future, between) == second


def test_a_second_job_for_one_tick_and_a_run_by_hand_get_new_keys(shop):
    keys = [billed(shop), billed(shop)]
    for _ in range(2):
        with shop.lost():
            run_schedule(shop.conn, "bill:7")
            keys += [key for _, key in shop.run()]
    assert len(set(keys)) == 4


def test_a_tick_whose_job_is_known_does_not_fire_again(db, shop):
    billed(shop)
    db.execute("update supervisor.schedule set next_at = %s", [TICK])
    db.execute(
        "select supervisor.fire_ticks(name, revision, next_at, array[next_at], 0, null) from supervisor.schedule"
    )
    assert (shop.run(), db.value("select fired from supervisor.schedule")) == ([], 0)


def test_child_jobs_keep_their_keys_when_the_list_has_changed(shop):
    @workflow("order")
    def order(job: SyncJob) -> None:
        shop.charge_all(job)

    @workflow("month")
    def month(job: SyncJob) -> None:
        job.gather("orders", [order.new_job()])

    month.enqueue(shop.conn)
    before, after = shop.twice(["cy", "bob", "ann"])
    assert len(before) == 2
    assert after[:2] == before
    assert all_differ(after)


def test_equal_children_of_loops_items_restarts_and_retries_have_different_keys(shop):
    shop.customers = ["ann", "ann"]

    @workflow("order")
    def order(job: SyncJob, is_last: bool = False) -> None:
        for item in (None, None, "a", "a", "b"):
            job.gather("pay", [shop.charge.new_job(customer) for customer in shop.customers], item=item)
        if not is_last:
            job.restart(is_last=True)
        raise Cancel("it is out of stock")

    job_id = order.enqueue(shop.conn).id
    calls = shop.run()
    for _ in range(2):
        shop.conn.execute("delete from supervisor.cause")  # as after the retention of the earlier children
        shop.conn.execute("select supervisor.retry_job_from(%s, null)", [job_id])
        calls += shop.run()
    assert len(calls) == 40
    assert all_differ(calls)


def test_each_failure_and_each_sort_of_handler_has_its_own_keys(shop):
    @handler("clean_up")
    def clean_up(job: Job, ended: Ended) -> None:
        shop.calls.append(("clean up", job.step_key("call")))

    @handler("order", when_dead=clean_up, on_failure=clean_up)
    def order() -> None:
        raise Cancel("it is out of stock")

    job_id, calls = order.enqueue(shop.conn).id, []
    for _ in range(3):
        before, after = shop.twice()
        assert before == after
        calls += after
        shop.conn.execute("delete from supervisor.cause")
        retry_jobs(shop.conn, job_id)
    assert len(calls) == 6
    assert all_differ(calls)


@pytest.mark.parametrize("is_nested", [False, True])
def test_a_refund_has_the_key_of_the_charge_that_it_reverses(shop, is_nested):
    def refund(job: Job, result: str | None, child: ChildJob) -> None:
        shop.call(job, f"refund {child.payload['customer']} {child.step_key('charge')}")

    def release(job: Job, seat: str) -> None:
        shop.call(job, f"release {seat}")

    @workflow("order", compensate={"pay": refund, "reserve": release})
    def order(job: SyncJob) -> None:
        for customer in shop.customers:
            job.step("reserve", shop.call, job, f"seat of {customer}", item=customer)
        try:
            shop.charge_all(job)
        except JobsFailed:
            if not is_nested:
                raise

    @workflow("trip", compensate={})
    def trip(job: SyncJob) -> None:
        job.gather("orders", [order.new_job()])
        raise Cancel("the flight is full")

    shop.customers = ["ann", "bob"] if is_nested else ["ann", "bob", "broke"]
    (trip if is_nested else order).enqueue(shop.conn)
    before, after = shop.twice(shop.customers[::-1])
    assert before == after
    assert len(after) == 4 * len(shop.customers)
    assert all_differ(after)
    charges = {f"refund {what.split()[1]} {key}" for what, key in after if what.startswith("charge")}
    assert charges == {what for what, _ in after if what.startswith("refund")}


def test_a_failure_handler_undoes_each_item_under_its_own_key(shop):
    @workflow("clean_up")
    def clean_up(job: SyncJob, failed: Ended) -> None:
        for step in reversed(failed.steps):
            job.undo(step, shop.call, job, f"release {step.item}")

    @workflow("order", when_dead=clean_up)
    def order(job: SyncJob) -> None:
        for customer in shop.customers:
            job.step("reserve", str, customer, item=customer)
        raise Cancel("it is out of stock")

    order.enqueue(shop.conn)
    before, after = shop.twice(["bob", "ann"])
    assert before == after
    assert len(after) == 2


def test_a_copy_of_a_job_with_its_headers_has_its_own_keys_and_no_cause(db, shop):
    keys = [billed(shop)]
    [(headers,)] = db.rows("select headers from supervisor.jobs")
    enqueue(shop.conn, "charge", {"customer": "ann"}, headers=headers)
    db.execute("select supervisor.enqueue('charge', '{\"customer\": \"ann\"}', headers => %s)", [json.dumps(headers)])
    keys += [key for _, key in shop.run()]
    assert len(set(keys)) == 3
    assert db.value("select count(*) from supervisor.cause") == 1


def test_a_handler_sees_only_the_documented_headers(shop):
    seen = []

    @handler("report")
    def report(job: Job) -> None:
        seen.append(job.headers)

    add_schedule(shop.conn, "bill:7", "report", cron="0 0 1 * *")
    shop.conn.execute(FIRE, [TICK])
    shop.run()
    assert seen == [{"schedule": "bill:7", "tick": "2026-02-01T00:00:00Z"}]


def test_a_rollback_that_release_0_11_has_prepared_does_not_stop_derived_keys(db, shop):
    add_schedule(shop.conn, "first", "charge", {"customer": "bo"}, cron="0 0 1 * *")
    db.execute("insert into supervisor.past_release values ('rollback', now() + interval '24 hours')")
    with shop.lost():
        lost = billed(shop)
    assert billed(shop) == lost
