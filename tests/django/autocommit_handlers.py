"""Jobs that leave Django's connection in a transaction, and jobs that write. `wait` ends when its file exists."""

import asyncio
import os

from asgiref.sync import sync_to_async
from django.db import connection, transaction

from supervisor import AsyncJob, Batch, Job, handler, workflow
from tests.django.connection_handlers import write


def spoil(how: str) -> None:
    if how == "atomic":
        transaction.atomic().__enter__()
        transaction.atomic().__enter__()
    elif how == "begin":
        connection.cursor().execute("begin")
    else:
        transaction.set_autocommit(False)
    write(0, "uncommitted")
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


@handler("a.long", max_attempts=1)
async def long(job: Job, until: str) -> None:
    await sync_to_async(write)(job.id, "long")
    await wait(until)


@handler("a.tidy", max_attempts=1)
async def tidy(job: Job, started: str, until: str) -> None:
    await sync_to_async(spoil)("off")
    os.mkdir(started)
    await wait(until)
    await sync_to_async(restore)()
