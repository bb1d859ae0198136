"""An account's child saga creates a bucket. The first call never gets its reply, and the first removal fails."""

import asyncio
import os

import psycopg

from supervisor import AsyncJob, ChildJob, Job, handler, workflow


def _call(what: str, key: str) -> int:
    with psycopg.connect(os.environ["SUPERVISOR_DATABASE_URL"], autocommit=True) as conn:
        return conn.execute("insert into effect (what, key) values (%s, %s) returning id", [what, key]).fetchone()[0]


@handler("bucket")
async def bucket(job: Job, name: str) -> str:
    if _call(f"create {name}", job.step_key("create")) == 1:
        await asyncio.Event().wait()
    return name


def remove(job: Job, name: str | None, started: ChildJob) -> None:
    if job.attempt == 1:
        raise ConnectionError
    _call(f"remove {started.payload['name']}", started.step_key("create"))


@workflow("storage", compensate={"buckets": remove}, compensate_after=0.5)
async def storage(job: AsyncJob) -> None:
    await job.gather("buckets", [bucket.new_job("logs")])


@workflow("account")
async def account(job: AsyncJob) -> None:
    await job.gather("storage", [storage.new_job()])
