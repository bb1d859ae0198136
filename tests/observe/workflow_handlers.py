"""Workflows whose steps have ids and personal data in their names."""

from typing import Any

from psycopg import AsyncConnection

from supervisor import AsyncJob, SyncJob, handler, workflow


def nothing() -> None:
    pass


async def write(conn: AsyncConnection[Any]) -> None:
    await conn.execute("select pg_current_xact_id()")


@handler("w.plain")
async def plain(job: AsyncJob) -> None:
    job.uuid()


@workflow("w.order")
async def order(job: AsyncJob) -> None:
    for number in range(3):
        await job.step("mail:ann@example.com", nothing, item=number)
    await job.step_transaction("book", write)
    await job.sleep("cool", 0.6)
    await job.gather("labels", [plain.new_job()])
    await job.wait_for("approval:ann@example.com")
    await job.receive("verdict7")


@handler("w.isolated", isolated=True)
def isolated(job: SyncJob) -> None:
    job.step("alone", nothing)
    job.sleep("cool", 0.6)


@workflow("w.names")
async def named(job: AsyncJob, names: list[str]) -> None:
    for name in names:
        await job.step(name, nothing)
