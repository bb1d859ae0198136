"""finish_within for a whole job, and timeout for one step."""

import asyncio
import json
import time
from contextlib import suppress
from datetime import timedelta

import pytest
from psycopg.errors import QueryCanceled

from supervisor import Backoff, Job, NewJob, enqueue, enqueue_batch, enqueue_many, handler, reschedule_jobs
from supervisor.errors import InvalidJob, StepTimeout
from tests.db.shared import shares_db
from tests.workflows.stage import DAY, db, shared_dbs, stage, turned  # noqa: F401

pytestmark = shares_db
# ruff: noqa: F811 - the fixtures


def left(conn, job_id):
    """Minutes until the deadline of a job."""
    sql = "select round(extract(epoch from finish_by - clock_timestamp()) / 60)::int from supervisor.job where id = %s"
    return conn.execute(sql, [job_id]).fetchone()[0]


def test_every_way_of_adding_a_job_counts_its_deadline_from_when_it_is_due(stage):
    @handler("deadline.declared", finish_within=timedelta(hours=1))
    def declared(n: int = 0) -> None: ...

    conn, hour = stage.conn, {"finish_within": 3600}
    keyed = {"kind": "k", "unique_key": "u", **hour}
    now = [
        declared.enqueue(conn).id,
        declared.enqueue_many(conn, [{"n": n} for n in range(3)])[2].id,
        enqueue(conn, "k", fair_key="f", **hour).id,
        enqueue_many(conn, [NewJob("k"), NewJob("k", **hour)])[1].id,
        enqueue_many(conn, [NewJob("k", unique_key=f"b{n}", **hour) for n in range(3)])[2].id,
        enqueue_batch(conn, [NewJob("k")], NewJob("k", **hour)).then.id,
        *[row[0] for row in conn.execute("select id from supervisor.enqueue('k', finish_within => '1 hour')")],
        *[row[0] for row in conn.execute("select id from supervisor.enqueue_many(%s)", [json.dumps([keyed])])],
    ]
    assert [left(conn, one) for one in now] == [60] * 8
    later = [declared.at(in_=600).enqueue(conn).id, enqueue(conn, "k", ordering_key="o", in_=600, **hour).id]
    assert [left(conn, one) for one in later] == [70, 70]
    reschedule_jobs(conn, later, in_=1200)
    assert [left(conn, one) for one in later] == [80, 80]
    enqueue(conn, "k", unique_key="u", on_conflict="replace")
    assert left(conn, now[-1]) is None
    enqueue(conn, "k", unique_key="u", on_conflict="replace", finish_within=300)
    assert left(conn, now[-1]) == 5
    with pytest.raises(InvalidJob, match="finish_within"):
        enqueue(conn, "k", finish_within=0)
    with pytest.raises(Exception, match="finish_within must be above 0"):
        conn.execute("select supervisor.enqueue('k', finish_within => '-1 s')")


@pytest.mark.parametrize(("days", "ends"), [(2.5, "dead"), (3.5, "done")])
def test_a_deadline_counts_the_waits_of_a_job_and_a_retry_counts_it_again(stage, days, ends):
    async def order(job: Job):
        for day in range(3):
            await job.sleep("rest", DAY)
            await job.step("work", stage.do, day)

    assert stage.play(order, finish_within=days * DAY).status == ends
    if ends == "dead":
        assert stage.error("deadline").startswith("deadline: it had to be done by 20")
        assert stage.effects == ["0", "1"]
        stage.retry()
    assert stage.done() == ["0", "1", "2"]


def test_a_deadline_ends_a_wait_without_a_limit_and_the_jobs_that_it_gathers(stage):
    @handler("deadline.part")
    async def part(job: Job) -> None:
        await job.wait_for("never")

    async def order(job: Job):
        await job.gather("parts", [part.new_job()])

    stage.start(order, finish_within=DAY).go(ahead=DAY - 60)
    assert stage.status == "queued"
    stage.go(ahead=DAY).error("deadline")
    assert stage.conn.execute("select status from supervisor.jobs where kind = 'deadline.part'").fetchall() == [
        ("cancelled",)
    ]


def test_a_deadline_ends_the_retries_and_keeps_the_last_error(stage):
    def order():
        stage.do("try")
        raise OSError("no route")

    stage.play(order, finish_within=250, backoff=lambda _: 100, max_attempts=20)
    assert stage.effects == ["try"] * 3
    assert "OSError: no route" in stage.error("deadline")


def until_cancelled(job):
    while True:
        job.raise_if_cancelled()
        time.sleep(0.002)


@pytest.mark.parametrize("in_handler", ["async", "plain"])
@pytest.mark.parametrize("function", ["async", "plain", "lambda"])
def test_a_step_that_times_out_is_tried_again_and_replays_see_its_error(stage, in_handler, function):
    def plain(job):
        stage.do("charge")
        until_cancelled(job)

    async def awaits(job):
        stage.do("charge")
        await asyncio.sleep(600)

    charge = {"async": awaits, "plain": plain, "lambda": lambda job: awaits(job)}[function]  # noqa: PLW0108
    options = {"timeout": 0.05, "attempts": 2, "backoff": Backoff(0.001, 0.001)}

    async def order(job: Job):
        with pytest.raises(StepTimeout) as caught:
            await job.step("charge", charge, job, **options)
        await job.sleep("rest", DAY)
        return [str(caught.value), caught.value.step, job.cancelled]

    def plainly(job: Job):
        with pytest.raises(StepTimeout) as caught:
            job.step("charge", charge, job, **options)
        job.sleep("rest", DAY)
        return [str(caught.value), caught.value.step, job.cancelled]

    stage.play(order if in_handler == "async" else plainly)
    assert stage.result == ["step 'charge' took longer than its timeout of 0.05 s", "charge", False]
    assert stage.effects == ["charge"] * 2


@pytest.mark.parametrize("hangs", ["in a statement", "in its code", "and ends well"])
@pytest.mark.parametrize("in_handler", ["async", "plain"])
def test_a_transaction_that_takes_too_long_is_rolled_back(stage, in_handler, hangs):
    stage.conn.execute("create table booked (n int)")
    statement = "select pg_sleep(600)" if hangs == "in a statement" else "select"
    limits, tried = (0.1, 1, 10), []  # on a busy machine, the time can be up before the transaction has begun

    def began(limit):
        tried.append(limit)
        return bool(stage.effects)

    def wait(job):
        while not job.cancelled:
            time.sleep(0.002)

    async def order(job: Job):
        async def hang(conn):
            stage.do("began")
            await conn.execute(f"insert into booked values (1); {statement}")
            await asyncio.sleep(600) if hangs == "in its code" else wait(job)

        async def book(conn):
            await conn.execute("insert into booked values (2)")

        for limit in limits:
            with pytest.raises(StepTimeout) as caught:
                await job.step_transaction(f"book in {limit}", hang, timeout=limit)
            if await job.step("began", began, limit):
                break
        await job.step_transaction("book", book, timeout=600)
        await job.sleep("rest", DAY)
        return [str(caught.value), job.cancelled]

    def plainly(job: Job):
        def hang(conn):
            stage.do("began")
            conn.execute(f"insert into booked values (1); {statement}")
            until_cancelled(job) if hangs == "in its code" else wait(job)

        def book(conn):
            conn.execute("insert into booked values (2)")

        for limit in limits:
            with pytest.raises(StepTimeout) as caught:
                job.step_transaction(f"book in {limit}", hang, timeout=limit)
            if job.step("began", began, limit):
                break
        job.step_transaction("book", book, timeout=600)
        job.sleep("rest", DAY)
        return [str(caught.value), job.cancelled]

    stage.play(order if in_handler == "async" else plainly)
    assert stage.result == [f"step 'book in {tried[-1]}' took longer than its timeout of {tried[-1]} s", False]
    assert (stage.effects, stage.conn.execute("select n from booked").fetchall()) == (["began"], [(2,)])


def test_no_statement_of_a_plain_transaction_succeeds_after_its_limit(stage):
    def load(job: Job):
        def outlast(conn):
            cursor = conn.cursor()
            while not job.cancelled:
                time.sleep(0.002)
            for send in (conn.execute, cursor.execute, lambda text: cursor.executemany(text, [()])):
                with suppress(QueryCanceled), conn.transaction():
                    stage.do(send("select 1"))
            stage.do(conn.execute("select 1"))

        with pytest.raises(StepTimeout):
            job.step_transaction("load", outlast, timeout=0.05)
        assert job.step_transaction("next", lambda conn: conn.execute("select 1").fetchone()[0]) == 1

    assert stage.play(load).done() == []


def test_a_transaction_that_has_timed_out_runs_again_in_the_next_attempt(stage):
    async def order(job: Job):
        async def book(_conn):
            stage.do("book")
            await asyncio.sleep(600 if len(stage.effects) == 1 else 0)

        # The time may be up before the transaction has begun. The next attempt then gets more.
        await job.step_transaction("book", book, timeout=600 if stage.effects else 0.01 * 2**job.token)

    assert stage.play(order, max_attempts=12).done() == ["book"] * 2


@pytest.mark.parametrize("reads_flag", [False, True])
def test_the_late_result_of_a_plain_function_counts_unless_it_has_seen_the_timeout(stage, reads_flag):
    def charge(job):
        time.sleep(0.05)
        return stage.do("gave up" if reads_flag and job.cancelled else "charge")

    async def order(job: Job):
        with suppress(StepTimeout):
            return await job.step("charge", charge, job, timeout=0.01, attempts=3, backoff=lambda _: 0)
        return "timeout"

    expected = ("timeout", ["gave up"] * 3) if reads_flag else ("charge", ["charge"])
    assert (stage.play(order).result, stage.effects) == expected


def test_a_step_that_has_timed_out_is_looked_for_before_it_is_called_again(stage):
    async def charge():
        stage.do("charge")
        await asyncio.sleep(600)

    async def order(job: Job):
        return await job.step("charge", charge, find=lambda: stage.do("found"), timeout=0.05)

    stage.start(order).go(ahead=10)
    assert stage.effects == ["charge"]
    assert (stage.finish().result, stage.effects) == ("found", ["charge", "found"])


def test_other_timeouts_and_errors_are_not_taken_for_that_of_the_step(stage):
    async def own():
        raise TimeoutError("its own")

    async def order(job: Job):
        with pytest.raises(TimeoutError, match="its own"):
            await job.step("own", own, timeout=60)
        with pytest.raises(TimeoutError) as caught:
            async with job.timeout(0.01):
                await job.step("slow", asyncio.sleep, 600, timeout=60)
        return type(caught.value).__name__

    assert stage.play(order).result == "TimeoutError"


@pytest.mark.parametrize("timeout", [float("inf"), "5", float("nan")])
def test_a_bad_timeout_is_refused_before_the_function_is_called(stage, timeout):
    async def order(job: Job):
        await job.step("charge", stage.do, "charge", timeout=timeout)

    assert "timeout must be" in stage.play(order).error("step")
    assert stage.effects == []


def test_a_retry_after_a_timeout_calls_find_with_the_same_key(stage):
    keys = []

    async def order(job: Job):
        async def charge():
            keys.append(job.step_key())
            await asyncio.sleep(600)

        def find():
            return "paid" if job.step_key() in keys else None

        return await job.step("charge", charge, timeout=0.05, find=find, find_after=0, attempts=2, backoff=lambda _: 0)

    assert (stage.play(order).result, len(keys)) == ("paid", 1)
