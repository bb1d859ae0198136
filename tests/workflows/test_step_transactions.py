"""What the function of a step writes commits together with that step, and nothing in a step ends the job."""

import asyncio
from contextlib import nullcontext, suppress
from datetime import date

import psycopg
import pytest
from sqlalchemy import create_engine, event, text
from sqlalchemy.orm import sessionmaker

from supervisor import Job
from supervisor.errors import StepTimeout
from supervisor.sqlalchemy import job_session
from tests.workflows import booking_handlers
from tests.workflows.booking_handlers import BOOK, TABLE, WAYS
from tests.workflows.stage import db, shared_dbs, stage

__all__ = ["db", "shared_dbs", "stage"]


@pytest.fixture
def booked(stage):
    stage.conn.execute(TABLE)
    stage.conn.execute("create function book(text) returns int language sql as $$" + BOOK % "$1" + "$$")
    return lambda: [what for (what,) in stage.conn.execute("select what from booking order by id")]


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("plain", [False, True])
def test_the_writes_and_the_value_come_once_and_the_job_goes_on(stage, booked, way, plain):
    async def order(job: Job):
        number = await WAYS[way](job, "seat", lambda: None)
        await job.sleep("delivery", 60)
        await job.step("ship", stage.do, "shipped", number)

    def plain_order(job: Job):
        number = WAYS[way](job, "seat", lambda: None)
        job.sleep("delivery", 60)
        job.step("ship", stage.do, "shipped", number)

    assert (stage.play(plain_order if plain else order).done(), booked()) == (["shipped 1"], ["seat"])


@pytest.mark.parametrize("way", WAYS)
def test_an_error_after_the_writes_rolls_them_back(stage, booked, way):
    async def order(job: Job):
        return await WAYS[way](job, f"try {job.attempt}", lambda: 1 / (job.attempt - 1))

    assert (stage.play(order).result, booked()) == (2, ["try 2"])


@pytest.mark.own_db
def test_the_death_of_the_worker_rolls_the_writes_back(db, service):
    db.execute(f"{TABLE}; grant all on booking to public")
    for way in WAYS:
        booking_handlers.order.enqueue(db.connect(), way=way)
    service(processes=2, concurrency=1, handlers=booking_handlers.__name__, retry_base_s=0.05)
    db.wait_for("select count(*) from supervisor.job", 0, 100)
    results = db.rows("select value::text::int from supervisor.result order by 1")
    assert sorted(what for (what,) in db.rows("select what from booking")) == sorted(WAYS)
    assert db.rows("select id from booking order by 1") == results


def test_the_value_has_the_type_of_the_annotation_and_a_caught_error_comes_again(stage, booked):
    def day(conn) -> date:
        return conn.execute("select date '2030-01-02'").fetchone()[0]

    def refused(conn):
        conn.execute(BOOK, [stage.do("tried")])
        conn.execute("select 1 / 0")

    def order(job: Job):
        with suppress(psycopg.DataError):
            job.step_transaction("refused", refused)
        found = job.step_transaction("day", day)
        job.sleep("night", 60)
        return found.year

    assert (stage.play(order).result, stage.effects, booked()) == (2030, ["tried"], [])


def test_a_value_that_cannot_be_stored_takes_the_writes_back(stage, booked):
    def order(job: Job):
        job.step_transaction("meal", lambda conn: conn.execute("insert into booking (what) values ('meal')"))
        job.step_transaction("seat", lambda conn: conn.execute(BOOK, ["seat"]).connection)

    assert (stage.play(order).status, booked()) == ("dead", ["meal"])
    assert "so its transaction was rolled back" in stage.ran[-1].error


@pytest.mark.parametrize("plain", [False, True])
def test_a_function_that_outlasts_its_timeout_is_rolled_back(stage, booked, plain):
    slow = "select book('seat'), pg_sleep(60)"

    async def book(conn):
        await conn.execute(slow)

    async def order(job: Job):
        with pytest.raises(StepTimeout):
            await job.step_transaction("book", (lambda conn: conn.execute(slow)) if plain else book, timeout=0.3)

    assert (stage.play(order).done(), booked()) == ([], [])


def test_a_caught_error_that_has_broken_the_transaction_is_explained(stage):
    def book(conn):
        with suppress(psycopg.DataError):
            conn.execute("select 1 / 0")

    def order(job: Job):
        job.step_transaction("book", book)

    assert "into a savepoint" in stage.start(order).ran[-1].error


def test_further_blocks_are_savepoints_also_in_a_step_transaction(stage, booked):
    def book(job):
        for what in ("refused", "seat", "refused", "meal"):
            with suppress(KeyError), job.transaction() as conn:
                conn.execute(BOOK, [what])
                if what == "refused":
                    raise KeyError

    def order(job: Job):
        job.step("book", book, job)
        job.step_transaction("again", lambda conn: conn.execute("select") and book(job))
        job.sleep("night", 60)

    assert (stage.play(order).done(), booked()) == ([], ["seat", "meal"] * 2)


@pytest.mark.parametrize("returns", [True, False])
def test_a_block_in_another_thread_is_never_repeated(stage, booked, returns):
    async def book(job):
        number = await asyncio.to_thread(booking_handlers.in_block, job, "seat", lambda: None)
        return number / returns

    async def order(job: Job):
        number = await job.step("book", book, job)
        await job.sleep("night", 60)
        return number

    assert (stage.play(order).status, booked()) == ("done" if returns else "dead", ["seat"])
    assert returns or "jobs answer" in stage.ran[-1].error


def test_listeners_of_a_session_hear_only_of_the_real_commit(stage, booked):
    sessions = sessionmaker()
    event.listen(sessions, "after_commit", lambda session: stage.do("told", *session.info["mails"]))

    def book(job):
        with job_session(job, sessions) as session:
            session.execute(text("select book('seat')"))
            session.info["mails"] = [job.attempt]
        stage.do("left", job.attempt)
        assert job.attempt > 1

    def order(job: Job):
        job.step("book", book, job)

    assert (stage.play(order).done(), booked()) == (["left 1", "left 2", "told 2"], ["seat"])


@pytest.mark.parametrize(
    ("statement", "status"),
    [
        ("select book('meal')", "dead"),
        ("truncate booking", "dead"),
        ("create schema tenant", "dead"),
        ("notify news", "dead"),
        ("drop table effects", "dead"),
        ("select $$delete$$, nextval('booking_id_seq') from booking for update", "done"),
        ("do $$ begin perform count(*) from booking; end $$", "done"),
    ],
)
def test_postgresql_says_whether_a_step_has_written_around_it(stage, booked, statement, status):
    def order(job: Job):
        with job.transaction() as conn:
            conn.execute(BOOK, ["seat"])
            job.step("inside", lambda: conn.execute(statement).rowcount)

    assert (stage.play(order).status, bool(booked())) == (status, status == "done")


def test_concurrent_writes_of_the_handler_are_not_attributed_to_the_step(stage, booked):
    async def order(job: Job):
        has_read, has_written = asyncio.Event(), asyncio.Event()

        async def look():
            await conn.execute("table booking")
            has_read.set()
            await has_written.wait()
            await conn.execute("table booking")

        async with job.transaction() as conn:
            looking = job.spawn("look", job.step, "look", look)
            await has_read.wait()
            await conn.execute(BOOK, ["seat"])
            has_written.set()
            await looking

    assert (stage.play(order).done(), booked()) == ([], ["seat"])


def test_an_engine_that_the_worker_cannot_follow_writes_nothing(db, stage, booked):
    engine = create_engine(f"postgresql+psycopg:///{db.name}?host=/nowhere", isolation_level="SERIALIZABLE")

    def order(job: Job):
        with job_session(job, sessionmaker(engine)) as session:
            session.execute(text("select book('seat')"))

    stage.play(order)
    assert booked() == []


@pytest.mark.parametrize("writes", [True, False])
def test_a_result_that_a_step_has_set_is_that_of_a_replay_too(stage, writes):
    def order(job: Job):
        def book():
            with job.transaction() if writes else nullcontext():
                job.set_result(5)

        job.step("book", book)
        job.sleep("delivery", 60)

    assert stage.play(order).result == 5
