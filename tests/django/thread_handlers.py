"""Jobs that occupy their thread for `sync_to_async` until the file RELEASE exists, and jobs that run beside them."""

import asyncio
import io
import logging
import os
import threading
from contextlib import suppress
from typing import Any

import django
from asgiref.sync import async_to_sync, sync_to_async
from django.db import transaction

from supervisor import Batch, Job, handler, middleware

django.setup()

from supervisor.django import interface, task  # noqa: E402
from supervisor.django.declaration import declare  # noqa: E402
from tests.django.connection_handlers import write, write_and_wait  # noqa: E402

EXTRA = os.environ["EXTRA"]


@handler("d.hang", max_attempts=1)
async def hang(job: Job) -> None:
    await sync_to_async(write_and_wait)(job.id)


@handler("d.hang_batch", max_attempts=1, batch=2)
async def hang_in_batch(items: Batch[dict[str, str]]) -> None:
    await sync_to_async(write_and_wait)(0)


@handler("d.hang_wrapped", max_attempts=1)
def hang_behind_a_decorator(job: Job) -> Any:
    return sync_to_async(write_and_wait)(job.id)


@handler("d.abandon", max_attempts=1)
async def abandon(job: Job) -> None:
    with suppress(TimeoutError):
        await asyncio.wait_for(sync_to_async(write_and_wait)(job.id), 0.5)


@handler("d.query", max_attempts=1)
async def query(job: Job) -> None:
    await sync_to_async(write)(job.id, "query")


@handler("d.sleep", max_attempts=1)
async def sleep() -> None:
    await asyncio.Event().wait()


@handler("d.thread", max_attempts=1)
async def name_thread(job: Job) -> None:
    await sync_to_async(lambda: write(job.id, str(threading.get_native_id())))()


@handler("d.nested", max_attempts=1)
async def nested(job: Job) -> None:
    await sync_to_async(lambda: asyncio.run(sync_to_async(write)(job.id, "nested")))()


@task
async def double(number: int = 1) -> float:
    return 2 / number


@task
async def hang_as_task() -> None:
    await sync_to_async(write_and_wait)(0)


@task
def do_nothing() -> None: ...


declare(do_nothing)
declare(double)
declare(hang_as_task)


def begin_transaction(**_: Any) -> None:
    transaction.set_autocommit(False)
    write(0, "between the signals")


def commit_transaction(**_: Any) -> None:
    transaction.commit()


def note_thread(**_: Any) -> None:
    write(0, "loop" if threading.current_thread() is threading.main_thread() else "receiver")


async def print_signal(signal: object, **_: Any) -> None:
    print("async receiver", signal is interface.task_started)


class TableHandler(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        write(0, "logged")


class TableStreamHandler(logging.StreamHandler):  # type: ignore[type-arg]
    def emit(self, record: logging.LogRecord) -> None:
        table_filter(record)


class TableFormatter(logging.Formatter):
    def format(self, record: logging.LogRecord) -> str:
        write(0, "logged")
        return super().format(record)


def table_filter(record: logging.LogRecord) -> bool:
    async_to_sync(sync_to_async(write))(0, "logged")
    return True


def fail_to_receive(**_: Any) -> None:
    raise KeyError("metrics")


def configure(logger: logging.Logger) -> None:
    logger.setLevel(logging.INFO)
    file = logging.FileHandler(os.devnull)
    if EXTRA == "formatter":
        file.setFormatter(TableFormatter())
    elif EXTRA == "filter":
        file.addFilter(table_filter)
    elif EXTRA == "logger filter":
        logger.addFilter(table_filter)
    logger.addHandler({"log": TableHandler(), "subclass": TableStreamHandler(io.StringIO())}.get(EXTRA, file))


async def query_first(job: Job) -> Any:
    if job.kind == "d.query":
        await sync_to_async(write)(job.id, "middleware")
    yield


interface.task_started.connect(print_signal)
if EXTRA == "receiver":
    interface.task_started.connect(note_thread)
elif EXTRA == "middleware":
    middleware(query_first)
elif EXTRA == "transaction":
    interface.task_started.connect(begin_transaction)
    interface.task_finished.connect(commit_transaction)
elif EXTRA == "failing receiver":
    interface.task_finished.connect(fail_to_receive)
for name in ("django.tasks", "django_tasks"):
    configure(logging.getLogger(name))
