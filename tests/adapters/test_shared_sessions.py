"""A write commits with its own step or is refused: parallel steps cannot share a session, nor an ORM bypass a step."""

import asyncio

import pytest
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncSession
from sqlalchemy.orm import Session

from supervisor import AsyncJob, Job, SyncJob, handler, workflow
from supervisor.errors import NotExactlyOnce
from supervisor.sqlalchemy import job_session
from tests.support.library_fixtures import django_conn, engine, shop  # noqa: F401
from tests.workflows.stage import stage  # noqa: F401

# ruff: noqa: F811 - the fixtures

INSERT = "insert into effects (job_id, kind, attempt, pid, note) values (0, '', 1, 0, '{}')"
NOTES = "select note from effects"


async def open_a_block(job, session):
    async with job_session(job, lambda: session):
        await session.execute(text(INSERT.format("second")))


USES = {
    "block": open_a_block,
    "execute": lambda job, session: session.execute(text(INSERT.format("second"))),
    "commit": lambda job, session: session.commit(),
    "rollback": lambda job, session: session.rollback(),
    "close": lambda job, session: session.close(),
}


@pytest.mark.parametrize("use", USES)
def test_a_step_cannot_use_the_session_that_another_has_open(stage, use):
    session, written, used = AsyncSession(), asyncio.Event(), asyncio.Event()

    async def first(job: Job) -> None:
        async with job_session(job, lambda: session):
            await session.execute(text(INSERT.format("first")))
            written.set()
            await used.wait()

    async def second(job: Job) -> None:
        await written.wait()
        try:
            await USES[use](job, session)
        finally:
            used.set()

    async def flow(job: AsyncJob) -> list[bool]:
        branches = [job.spawn(step.__name__, job.step, step.__name__, step, job) for step in (first, second)]
        return [isinstance(end, NotExactlyOnce) for end in await job.wait_all(branches, return_exceptions=True)]

    first_failed, second_failed = stage.play(flow).result
    assert (first_failed, second_failed) == (use != "block", use not in ("rollback", "close"))
    assert stage.conn.execute(NOTES).fetchall() == ([] if first_failed else [("first",)])


def test_steps_may_use_a_session_one_after_another(stage):
    session = Session()

    def write(job: Job, note: str) -> None:
        with job_session(job, lambda: session):
            session.execute(text(INSERT.format(note)))

    def flow(job: SyncJob) -> None:
        job.step("a", write, job, "a")
        job.step("b", write, job, "b")

    stage.play(flow, declare=workflow).done()
    assert stage.conn.execute(NOTES).fetchall() == [("a",), ("b",)]


@pytest.mark.parametrize("declare", [workflow, handler])
@pytest.mark.parametrize("orm", ["django", "sqlalchemy"])
def test_an_orm_may_read_in_a_step_transaction_but_not_write(stage, shop, django_conn, engine, orm, declare):
    def send(statement: str) -> None:
        if orm == "django":
            with django_conn.cursor() as cursor:
                cursor.execute(statement)
        else:
            with engine.begin() as connection:
                connection.execute(text(statement))

    def book(conn) -> None:
        send(NOTES)
        stage.do("read")
        send(INSERT.format("booked"))

    def flow(job: SyncJob) -> None:
        job.step_transaction("book", book)

    assert "writes through an ORM" in stage.play(flow, declare=declare).error("step")
    assert (stage.effects, shop.rows(NOTES)) == (["read"], [])


def test_a_job_session_may_write_in_a_step_transaction(stage):
    def book(conn, job: Job) -> None:
        with job_session(job) as session:
            session.execute(text(INSERT.format("booked")))

    def flow(job: SyncJob) -> None:
        job.step_transaction("book", book, job)

    stage.play(flow, declare=workflow).done()
    assert stage.conn.execute(NOTES).fetchall() == [("booked",)]
