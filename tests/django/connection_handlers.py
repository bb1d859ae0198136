"""Jobs that use Django's connections from async code. Those that wait end when the file RELEASE exists."""

import asyncio
import os
import time

from asgiref.sync import sync_to_async
from django.db import connection

import supervisor.django.handlers  # noqa: F401
from supervisor import AsyncJob, Job, handler, workflow


def write(job_id: int, note: str) -> None:
    with connection.cursor() as cursor:
        cursor.execute("insert into effects values (%s, '', 0, pg_backend_pid(), default, %s)", [job_id, note])


def write_briefly(job_id: int) -> None:
    write(job_id, "short")
    time.sleep(0.1)


kept = []  # so that the garbage collector closes no connection


def write_and_wait(job_id: int) -> None:
    write(job_id, "waiting")
    kept.append(connection.connection)
    while not os.path.exists(os.environ["RELEASE"]):
        time.sleep(0.2)


@handler("c.async", max_attempts=1)
async def query(job: Job) -> None:
    await sync_to_async(write)(job.id, "async")


@handler("c.wrong", max_attempts=1)
async def wrong_query() -> None:
    await sync_to_async(lambda: connection.cursor().execute("select from no_table"))()


@handler("c.long", max_attempts=1)
async def long(job: Job) -> None:
    await sync_to_async(write)(job.id, "long")
    while not os.path.exists(os.environ["RELEASE"]):
        await asyncio.sleep(0.1)


@workflow("c.step", max_attempts=1)
async def step(job: AsyncJob, waits: bool = False) -> None:
    await job.step("write", write_and_wait if waits else write_briefly, job.id)


if "WITH_AGENT" in os.environ:
    from pydantic_ai import Agent
    from pydantic_ai.models.test import TestModel

    from supervisor.pydantic_ai import JobDurability, run_agent

    agent = Agent(TestModel(), name="writing", tools=[write_and_wait], capabilities=[JobDurability()])

    @workflow("c.agent", max_attempts=1)
    async def ask(job: AsyncJob) -> None:
        await run_agent(job, agent.run("write"))
