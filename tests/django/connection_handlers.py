"""Jobs that use Django's connections in every way. Those that wait end when the file RELEASE exists."""

import asyncio
import os
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

from asgiref.sync import sync_to_async
from django.core.cache import caches
from django.db import connection

import supervisor.django.handlers  # noqa: F401
from supervisor import AsyncJob, Batch, Job, SyncJob, handler, on_error, workflow
from supervisor.django import interface, task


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


@handler("c.sync", max_attempts=1)
def query_in_handler_thread(job: Job, waits: bool = False) -> None:
    (write_and_wait if waits else write_briefly)(job.id)


@handler("c.late", max_attempts=1)
def query_late(job: Job) -> None:
    Path(os.environ["RELEASE"] + ".waiting").touch()
    while not os.path.exists(os.environ["RELEASE"]):
        time.sleep(0.05)
    write(job.id, "late")


def execute(sql: str) -> None:
    with connection.cursor() as cursor:
        cursor.execute(sql)


def sleep_in_query() -> None:
    execute("select pg_sleep(600)")


def leave_state(way: str) -> None:
    """Note whether the session is as new, and then change it."""
    execute(
        "insert into public.effects select 0, '', 0, pg_backend_pid(), now(), case when "
        "current_setting('search_path') <> 'acme' and now() = statement_timestamp() "
        "and not exists (select from pg_locks where locktype = 'advisory' and pid = pg_backend_pid()) "
        "then 'clean' else 'spoilt' end"
    )
    execute("set search_path = acme; select pg_advisory_lock(pg_backend_pid())")
    if way == "raise":
        raise ValueError("the file is invalid")
    if way == "transaction":
        execute("begin")
    if way == "time out":
        sleep_in_query()


@task
def spoil(way: str) -> None:
    leave_state(way)


@task
async def spoil_async(way: str) -> None:
    await sync_to_async(leave_state)(way)


@workflow("c.slow_step")
def slow_step(job: SyncJob) -> None:
    job.step("query", sleep_in_query, timeout=0.5)


@workflow("c.slow_branch", timeout=1)
def slow_branch(job: SyncJob) -> None:
    job.wait_all([job.spawn("branch", job.step, "query", sleep_in_query)])


@workflow("c.slow_async_step")
async def slow_async_step(job: AsyncJob) -> None:
    await job.step("query", sync_to_async(sleep_in_query), timeout=0.5)


@handler("c.slow_call")
async def slow_call() -> None:
    await asyncio.wait_for(asyncio.to_thread(sleep_in_query), 0.5)


@handler("c.give_up")
async def give_up(job: Job) -> None:
    with suppress(TimeoutError):
        await asyncio.wait_for(asyncio.to_thread(write_and_wait, job.id), 0.6)


@handler("c.slow_batch", batch=2, timeout=0.5)
def slow_batch(items: Batch[dict[str, str]]) -> None:
    sleep_in_query()


def use_cache(job_id: int) -> None:
    backend = vars(caches["default"])
    backend["user"] = job_id
    write(job_id, backend.setdefault("first_user", str(job_id)))
    time.sleep(0.02)
    assert backend["user"] == job_id


@handler("c.cache", max_attempts=1)
def cache(job: Job) -> None:
    use_cache(job.id)


@handler("c.cache_async", max_attempts=1)
async def cache_async(job: Job) -> None:
    await asyncio.gather(sync_to_async(use_cache)(job.id))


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


def note_end(task_result: Any, **_: object) -> None:
    write(0, task_result.errors[0].exception_class_path)


if "WITH_HOOKS" in os.environ:
    interface.task_finished.connect(note_end)
    on_error(lambda job, error: write(job.id, type(error).__name__))
