"""Handlers that use each sort of transaction, for the tests of session state behind a pooler."""

from sqlalchemy import text
from sqlalchemy.orm import sessionmaker

from supervisor import Job, enqueue, handler, workflow
from supervisor.sqlalchemy import job_session


@handler("state.sync", max_attempts=1)
def in_thread(job: Job, statements: list[str]) -> None:
    with job.transaction() as conn:
        for statement in statements:
            conn.execute(statement.encode())


@handler("state.async", max_attempts=1)
async def on_loop(job: Job, statements: list[str]) -> None:
    async with job.transaction() as conn:
        for statement in statements:
            await conn.execute(statement.encode())


@handler("state.isolated", isolated=True)
def isolated(job: Job, statements: list[str]) -> None:
    with job.transaction() as conn:
        conn.execute("; ".join(statements).encode())


@handler("state.orm")
def through_orm(job: Job, statements: list[str]) -> None:
    with job_session(job, sessionmaker()) as session:
        for statement in statements:
            session.execute(text(statement))


@workflow("state.step")
async def in_step(job: Job, statements: list[str]) -> None:
    async def write() -> None:
        async with job.transaction() as conn:
            await conn.execute("; ".join(statements).encode())
            await enqueue(conn, "state.sync", {"statements": []}, unique_key="later", in_=3600)

    await job.step("write", write)


@handler("state.tenant")
def select_tenant(job: Job, is_local: bool) -> None:
    with job.transaction() as conn:
        conn.execute("select set_config(%s, %s, %s)", ("shop.tenant", "north", is_local))
        conn.cursor().executemany("select %s", [(1,), (2,)])
