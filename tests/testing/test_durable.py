"""supervisor.testing with durable handlers: steps, waits and other jobs, with and without a database."""

from datetime import UTC, datetime, timedelta, timezone
from typing import Any

import psycopg
import pytest
from django.db import transaction
from pydantic import BaseModel
from sqlalchemy import Engine
from sqlalchemy.orm import Session

from supervisor import Job, enqueue, handler, result_of, signal
from supervisor.core.db.queries import testing as testing_sql
from supervisor.errors import JobsFailed, SignalTimeout
from supervisor.testing import Ran, assert_enqueued, drain, run, run_async
from tests.db.shared import shares_db
from tests.support.database import Database
from tests.support.libraries import Async

pytestmark = shares_db

calls: list[str] = []


class Paid(BaseModel):
    amount: int


def pay(amount: int) -> Paid:
    calls.append(f"pay {amount}")
    return Paid(amount=amount)


async def ship(what: str) -> str:
    calls.append(f"ship {what}")
    return what.upper()


@pytest.fixture
def conn(shop: Database) -> psycopg.Connection[Any]:
    return shop.connect(autocommit=False)


@pytest.fixture(autouse=True)
def declared(kinds: None) -> None:
    @handler("s.order", result_for=60)
    async def order(job: Job, order_id: int) -> str:
        paid = await job.step("pay", pay, 12)
        await job.sleep("cool", timedelta(days=10))
        shipped = [await job.step("ship", ship, what) for what in ("book", "lamp")]
        try:
            answer = await job.wait_for(f"rating:{order_id}", timeout=timedelta(days=30))
        except SignalTimeout:
            answer = "none"
        return f"{paid.amount} {shipped} {answer}"

    @handler("s.order_sync", result_for=60)
    def order_sync(job: Job, order_id: int) -> str:
        paid = job.step("pay", pay, 12)
        job.sleep("cool", timedelta(days=10))
        shipped = [job.step("ship", ship, what) for what in ("book", "lamp")]
        try:
            answer = job.wait_for(f"rating:{order_id}", timeout=timedelta(days=30))
        except SignalTimeout:
            answer = "none"
        return f"{paid.amount} {shipped} {answer}"

    calls.clear()


def ends(ran: list[Ran]) -> list[tuple[str, str]]:
    return [(one.event, one.status) for one in ran]


# -- without a database ----------------------------------------------------------------------------


def test_a_run_without_a_database_ends_where_the_job_waits() -> None:
    @handler("s.waits")
    async def waits(job: Job, how: str) -> Paid:
        paid = await job.step("pay", pay, 7)
        assert paid == Paid(amount=7)
        match how:
            case "sleep":
                await job.sleep("cool", 60)
            case "until":
                await job.sleep_until("cool", datetime.now(UTC) + timedelta(hours=1))
            case "signal":
                await job.wait_for("never")
            case "timeout":
                await job.wait_for("never", timeout=5)
            case "jobs":
                await job.gather("more", [waits.new_job("none")])
            case "past":
                await job.sleep_until("cool", datetime.now(UTC) - timedelta(hours=1))
                await job.sleep("none", 0)
                assert await job.gather("more", []) == []
        return paid

    due = {}
    for how in ("sleep", "until", "signal", "timeout", "jobs"):
        ran = run(waits, how)
        assert (ran.event, ran.status, ran.reason, ran.exception) == ("waiting", "queued", None, None), how
        due[how] = ran.due_in_s
    assert due == {"sleep": 60, "until": pytest.approx(3600, abs=5), "signal": None, "timeout": 5, "jobs": None}
    assert run(waits, "past").status == "done"


def test_a_sync_handler_without_a_database() -> None:
    @handler("s.plain")
    def plain(job: Job) -> None:
        assert job.step("ship", ship, "book") == "BOOK"
        assert job.step_key("ship") != job.step_key("pay")
        job.wait_for("go")

    assert run(plain).event == "waiting"
    assert calls == ["ship book"]


async def test_in_an_event_loop_without_a_database() -> None:
    @handler("s.async")
    async def waits(job: Job) -> None:
        await job.step("pay", pay, 1)
        await job.sleep("cool", 3)

    assert (await run_async(waits)).due_in_s == 3
    assert run(waits).due_in_s == 3


def test_a_misused_step_and_a_transaction_without_a_database() -> None:
    @handler("s.misused")
    async def misused(job: Job, name: str) -> None:
        await job.step(name, pay, 1)

        async def reserve(_: psycopg.AsyncConnection[Any]) -> None:
            pass

        await job.step_transaction("reserve", reserve)

    @handler("s.nested")
    def nested(job: Job) -> None:
        async def outer() -> None:
            job.step("inner", pay, 1)

        job.step("outer", outer)

    assert run(misused, "").reason == "step"
    assert "steps cannot be nested" in str(run(nested).error)
    assert "use drain(conn)" in str(run(misused, "pay").error)


# -- with one --------------------------------------------------------------------------------------


@pytest.mark.parametrize("kind", ["s.order", "s.order_sync"])
def test_the_clock_moves_and_signals_arrive(conn: psycopg.Connection[Any], kind: str) -> None:
    job = enqueue(conn, kind, {"order_id": 7})
    assert ends(drain(conn)) == [("waiting", "queued")]
    assert drain(conn, ahead=timedelta(days=9)) == []
    assert ends(drain(conn, ahead=timedelta(days=14))) == [("waiting", "queued")]
    signal(conn, "rating:7", 5)
    assert ends(drain(conn)) == [("done", "done")]
    assert calls == ["pay 12", "ship book", "ship lamp"]
    [(value,)] = conn.execute("select value from supervisor.result where job_id = %s", [job.id]).fetchall()
    assert value == "12 ['BOOK', 'LAMP'] 5"


@pytest.mark.parametrize("kind", ["s.order", "s.order_sync"])
def test_waits_that_begin_in_a_drain_end_in_it_if_their_time_comes(conn: psycopg.Connection[Any], kind: str) -> None:
    enqueue(conn, kind, {"order_id": 7})
    assert ends(drain(conn, ahead=timedelta(days=39))) == [("waiting", "queued")] * 2, "10 days, and not 30 more"
    conn.rollback()
    enqueue(conn, kind, {"order_id": 7})
    assert ends(drain(conn, ahead=timedelta(days=41))) == [("waiting", "queued")] * 2 + [("done", "done")]


def test_child_jobs_run_in_the_same_drain(conn: psycopg.Connection[Any]) -> None:
    @handler("s.child", max_attempts=1)
    def child(number: int) -> Paid:
        if number < 0:
            raise ValueError("less than nothing")
        return Paid(amount=number)

    @handler("s.parent", result_for=60)
    async def parent(job: Job, numbers: list[int]) -> int:
        try:
            paid = await job.gather("children", [child.new_job(number) for number in numbers])
        except JobsFailed as error:
            return -len(error.failed)
        return sum(one.amount for one in paid)

    good = parent.enqueue(conn, [1, 2, 3])
    bad = parent.enqueue(conn, [1, -2, -3])
    drain(conn)
    assert_enqueued(conn, "s.parent", count=0)
    results = conn.execute("select job_id, value from supervisor.result where job_id = any(%s)", [[good.id, bad.id]])
    assert dict(results.fetchall()) == {good.id: 6, bad.id: -2}


def test_a_failed_run_keeps_its_steps(conn: psycopg.Connection[Any]) -> None:
    """Also if it leaves the transaction aborted: only what it wrote after its last step is undone."""

    @handler("s.fails")
    def fails(job: Job) -> None:
        job.step("pay", pay, 1)

        def reserve(mine: psycopg.Connection[Any]) -> None:
            mine.execute("insert into business values (1)")

        job.step_transaction("reserve", reserve)
        conn.execute("insert into business values (%s)", [job.attempt + 10])
        if job.token == 1:
            conn.execute("select 1 / 0")

    fails.enqueue(conn)
    assert ends(drain(conn)) == [("failed", "queued")]
    assert conn.execute("select id from business").fetchall() == [(1,)]
    assert ends(drain(conn, ahead=3600)) == [("done", "done")]
    assert calls == ["pay 1"]
    assert conn.execute("select count(*) from business").fetchone() == (2,)


def test_a_step_transaction_is_a_savepoint(conn: psycopg.Connection[Any], shop: Database) -> None:
    @handler("s.reserves")
    def reserves(job: Job, fail: bool) -> None:

        def reserve(mine: psycopg.Connection[Any]) -> None:
            mine.execute("insert into business values (1)")
            if fail and job.token == 1:
                raise ValueError

        job.step_transaction("reserve", reserve)

    reserves.enqueue(conn, fail=True)
    assert ends(drain(conn)) == [("failed", "queued")]
    assert conn.execute("select id from business").fetchall() == []
    assert ends(drain(conn, ahead=3600)) == [("done", "done")]
    assert conn.execute("select id from business").fetchall() == [(1,)]
    conn.rollback()
    assert shop.rows("select id from business") == []


async def test_an_async_connection(shop: Database) -> None:
    @handler("s.reserves")
    async def reserves(job: Job) -> None:

        async def reserve(mine: psycopg.AsyncConnection[Any]) -> None:
            await mine.execute("insert into business values (1)")

        await job.step_transaction("reserve", reserve)
        await job.sleep("cool", 60)

    async with await shop.aconnect(autocommit=False) as conn:
        for kind in ("s.reserves", "s.order", "s.order_sync"):
            await enqueue(conn, kind, {} if kind == "s.reserves" else {"order_id": 1})
        await signal(conn, "rating:1", "good")
        assert ends(await drain(conn, ahead=timedelta(days=30))) == [("waiting", "queued")] * 3 + [("done", "done")] * 3
        assert await (await conn.execute("select id from business")).fetchall() == [(1,)]
        await conn.rollback()


def test_an_autocommit_connection_commits_each_step(shop: Database) -> None:
    conn = shop.connect()
    job = enqueue(conn, "s.order", {"order_id": 7})
    drain(conn)
    assert shop.value("select count(*)::int from supervisor.step") == 2
    signal(conn, "rating:7", "good")
    drain(conn, ahead=timedelta(days=11))
    assert result_of(conn, job.id) == "12 ['BOOK', 'LAMP'] good"


# -- other libraries -------------------------------------------------------------------------------


@pytest.mark.parametrize("kind", ["s.order", "s.order_sync"])
def test_steps_run_on_connections_of_other_libraries(django_conn: Any, engine: Engine, kind: str) -> None:
    with transaction.atomic():
        enqueue(django_conn, kind, {"order_id": 7})
        signal(django_conn, "rating:7", "good")
        assert ends(drain(django_conn, ahead=timedelta(days=11))) == [("waiting", "queued"), ("done", "done")]
        transaction.set_rollback(True)
    with Session(engine) as session:
        enqueue(session, kind, {"order_id": 7})
        signal(session, "rating:7", "good")
        assert ends(drain(session, ahead=timedelta(days=11))) == [("waiting", "queued"), ("done", "done")]
        session.rollback()


@pytest.mark.parametrize("driver", ["psycopg", "asyncpg", None])
async def test_other_async_connections(driver: str | None, open_async: Async) -> None:
    async def check(conn: Any) -> None:
        for kind in ("s.order", "s.order_sync"):
            await enqueue(conn, kind, {"order_id": 7})
        await signal(conn, "rating:7", {"stars": 5})
        assert ends(await drain(conn, ahead=timedelta(days=11))) == [("waiting", "queued")] * 2 + [("done", "done")] * 2

    if driver is None:
        async with open_async.asyncpg() as conn:
            block = conn.transaction()
            await block.start()
            await check(conn)
            await block.rollback()
    else:
        async with open_async.engine(driver) as engine, engine.connect() as conn:
            await check(conn)
            await conn.rollback()


# -- what the page for users says ------------------------------------------------------------------


def test_a_job_that_waits_meets_new_code(conn: psycopg.Connection[Any]) -> None:
    """Recorded steps are not repeated, and a new step after them runs."""

    deployed = False

    @handler("s.release")
    def release(job: Job) -> None:
        assert job.step("pay", pay, 1) == Paid(amount=1)
        job.step("ship", ship, "book")
        job.wait_for("go")
        if deployed:
            job.step("insure", ship, "lamp")

    release.enqueue(conn)
    drain(conn)
    deployed = True
    signal(conn, "go")
    assert ends(drain(conn)) == [("done", "done")]
    assert calls == ["pay 1", "ship book", "ship lamp"]


def test_a_value_comes_back_as_its_annotation_says() -> None:
    def annotated(value: Any) -> dict[datetime, Paid]:
        return {datetime(2026, 1, 2, tzinfo=UTC): Paid(amount=value)}

    def plain(value: Any):  # type: ignore[no-untyped-def]
        return {"at": datetime(2026, 1, 2, tzinfo=UTC), "paid": Paid(amount=value)}

    @handler("s.values")
    def values(job: Job) -> None:
        assert job.step("annotated", annotated, 1) == annotated(1)
        assert job.step("plain", plain, 1) == {"at": "2026-01-02T00:00:00Z", "paid": {"amount": 1}}
        job.step("fits", str.__mul__, "x", 1024 * 1024 - 2)
        job.step("too large", str.__mul__, "x", 1024 * 1024)

    ran = run(values)
    assert ran.reason == "step"
    assert "step 'too large'" in str(ran.error)


def test_a_step_that_fails_leaves_its_worker_before_a_long_pause() -> None:
    @handler("s.pauses")
    async def pauses(job: Job) -> None:
        await job.step("fails", int, "x", attempts=3, backoff=lambda _: 6)

    @handler("s.pauses_shortly")
    async def pauses_shortly(job: Job) -> None:
        await job.step("fails", int, "x", attempts=3, backoff=lambda _: 0.01)

    assert (run(pauses).event, run(pauses).due_in_s) == ("snoozed", 6)
    assert run(pauses_shortly).event == "failed"


def test_a_sleep_that_ends_while_the_drain_looks_for_the_next_one_is_not_missed(conn, monkeypatch):
    pass_time = testing_sql.pass_time

    def too_late(*arguments):
        yield from pass_time(*arguments)  # as if the clock had reached the end of the sleep
        return (yield from pass_time(*arguments))

    monkeypatch.setattr(testing_sql, "pass_time", too_late)
    enqueue(conn, "s.order", {"order_id": 7})
    signal(conn, "rating:7", "good")
    assert ends(drain(conn, ahead=timedelta(days=11))) == [("waiting", "queued"), ("done", "done")]


@pytest.mark.parametrize("hours", [20, -23.5, 5.75])
def test_a_sleep_takes_any_offset_that_python_has(conn, hours):
    @handler("s.offset")
    def sleeps(job: Job) -> None:
        job.sleep_until("later", datetime.now(timezone(timedelta(hours=hours))) + timedelta(hours=1))

    sleeps.enqueue(conn)
    first = drain(conn)[0]
    assert (first.event, first.due_in_s) == ("waiting", pytest.approx(3600, abs=60))
