"""Jobs that leave Django's connection in a transaction, and jobs that write. `wait` ends when its file exists."""

import asyncio
import os
from functools import partial
from typing import Any

import uvloop
from asgiref.sync import sync_to_async
from django.db import connection, transaction
from django.db.backends.signals import connection_created

from supervisor import AsyncJob, Batch, Job, SyncJob, handler, workflow
from tests.django.connection_handlers import write

background: list[asyncio.Task[None]] = []


def spoil(how: str) -> None:
    if how == "atomic":
        transaction.atomic().__enter__()
        transaction.atomic().__enter__()
    elif how == "begin":
        connection.cursor().execute("begin")
    else:
        transaction.set_autocommit(False)
    write(0, "uncommitted")
    if how == "read":
        transaction.commit()
        connection.cursor().execute("select from effects")
    if how == "raise":
        raise RuntimeError("the import has failed")


def restore() -> None:
    transaction.commit()
    transaction.set_autocommit(True)


async def wait(file: str | None) -> None:
    while file is not None and not os.path.exists(file):
        await asyncio.sleep(0.02)


def act(job_id: int, how: str | None) -> None:
    if how is None:
        write(job_id, "written")
    else:
        spoil(how)


@handler("a.sync", max_attempts=1)
def in_handler_thread(job: Job, how: str | None = None) -> None:
    act(job.id, how)


@handler("a.batch", max_attempts=1, batch=2)
def in_batch(items: Batch[dict[str, str]]) -> None:
    act(0, items[0].get("how"))


@handler("a.async", max_attempts=1)
async def in_djangos_thread(job: Job, how: str | None = None) -> None:
    await sync_to_async(act)(job.id, how)


@handler("a.to_thread", max_attempts=1)
async def in_executor(job: Job, how: str | None = None) -> None:
    await asyncio.to_thread(act, job.id, how)


@workflow("a.step", max_attempts=1)
async def in_step(job: AsyncJob, how: str | None = None) -> None:
    await job.step("act", act, job.id, how)


@workflow("a.sync_step", max_attempts=1)
def in_sync_step(job: SyncJob, how: str | None = None) -> None:
    job.step("act", act, job.id, how)
    job.sleep("rest", 0.05)


@workflow("a.async_step", max_attempts=1)
async def in_async_step(job: AsyncJob, how: str | None = None) -> None:
    async def act_in_thread() -> None:
        await sync_to_async(act)(job.id, how)

    await job.step("act", act_in_thread, attempts=2, backoff=lambda _: 0)
    await job.sleep("rest", 0.05)


@workflow("a.threaded_step", max_attempts=1)
async def in_threaded_step(job: AsyncJob, how: str | None = None) -> None:
    await job.step("act", sync_to_async(act), job.id, how)
    await job.sleep("rest", 0.05)


@handler("a.tidy", max_attempts=1)
async def tidy(job: Job, started: str, until: str) -> None:
    await sync_to_async(spoil)("off")
    os.mkdir(started)
    await wait(until)
    await sync_to_async(restore)()


async def hold(call: Any, job_id: int, how: str, gate: str) -> None:
    """Write in a transaction that ends properly, once the file *gate* exists."""
    block = transaction.atomic()
    await call(block.__enter__ if how == "atomic" else partial(transaction.set_autocommit, False))
    await call(partial(write, job_id, "held"))
    os.mkdir(f"{gate}.in")
    await wait(gate)
    await call(partial(block.__exit__, None, None, None) if how == "atomic" else restore)


async def in_thread(function: Any) -> None:
    await sync_to_async(function)()


@handler("a.hold", max_attempts=1)
async def hold_in_djangos_thread(job: Job, how: str, gate: str) -> None:
    await hold(in_thread, job.id, how, gate)


@handler("a.hold_in_own_loop", max_attempts=1)
def hold_in_own_loop(job: Job, how: str, gate: str) -> None:
    asyncio.run(hold(in_thread, job.id, how, gate))


@handler("a.background", max_attempts=1)
async def hold_in_background(job: Job, how: str, gate: str) -> None:
    async def later() -> None:
        await wait(f"{gate}.begin")
        await hold(in_thread, job.id, how, gate)

    background.append(asyncio.create_task(later()))


@handler("a.commit", max_attempts=1)
def commit(job: Job) -> None:
    write(job.id, "committed")
    transaction.commit()


@handler("a.loop", max_attempts=1)
async def loop_is_uvloops() -> None:
    assert type(asyncio.get_running_loop()) is uvloop.Loop


if "OPENS_WITHOUT_AUTOCOMMIT" in os.environ:
    connection_created.connect(lambda connection, **_: connection.set_autocommit(False), weak=False)
