"""An application with hooks. The file HOOKS holds what its start hooks do: fail, hang, block, or none."""

import asyncio
import contextvars
import os
import time
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import psycopg

from supervisor import Job, Retry, handler, middleware, on_error, on_worker_start, on_worker_stop
from tests.support.handlers import record

_ORDERS = Path(os.environ["HOOKS"])
_region: contextvars.ContextVar[str] = contextvars.ContextVar("region", default="none")
_layer: contextvars.ContextVar[str] = contextvars.ContextVar("layer", default="none")


def _ordered(what: str) -> bool:
    return _ORDERS.exists() and _ORDERS.read_text() == what


class Pool:
    """A client that works only in the process and on the event loop where it was opened."""

    def __init__(self) -> None:
        self.pid, self.loop = os.getpid(), asyncio.get_running_loop()

    def place(self) -> str:
        return "here" if self.pid == os.getpid() and self.loop.is_running() else "elsewhere"


@on_worker_start(timeout=2)
async def pool() -> AsyncIterator[Pool]:
    _region.set("eu")
    if _ordered("fail"):
        raise ConnectionError("the pool does not open")
    if _ordered("hang"):
        await asyncio.sleep(3600)
    yield Pool()
    _note("pool closes")


@on_worker_start
def model(made: Pool = pool.provided) -> str:
    if _ordered("block"):
        _ORDERS.with_name("blocked").touch()
        time.sleep(3600)
    return f"model {made.place()}"


@on_worker_stop
def bye(text: str = model.provided) -> None:
    _note(f"bye {text}")


def _note(text: str) -> None:
    with psycopg.connect(os.environ["EFFECTS_DATABASE_URL"], autocommit=True) as conn:
        conn.execute(
            "insert into effects (job_id, kind, attempt, pid, note) values (0, 'hook', 0, %s, %s)", [os.getpid(), text]
        )


@middleware
async def outer(job: Job) -> AsyncIterator[None]:
    _layer.set("outer")
    async with asyncio.timeout(30):  # it ends in the task in which it began
        yield


@middleware
def inner(job: Job, made: Pool = pool.provided) -> Iterator[None]:
    _layer.set(f"{_layer.get()}, inner {made.place()}")
    yield


@on_error
async def report(job: Job, error: Exception) -> None:
    await asyncio.sleep(0)
    record(job, f"report {error!r}")


@handler("h.async")
async def on_loop(job: Job, made: Pool = pool.provided, text: str = model.provided) -> None:
    record(job, f"{_region.get()}, {_layer.get()}, {text}")


@handler("h.plain")
def in_thread(job: Job, made: Pool = pool.provided, text: str = model.provided) -> None:
    record(job, f"{_region.get()}, {_layer.get()}, {text}")


@handler("h.fail", max_attempts=2, backoff=lambda attempt: 0.01)
async def fail() -> None:
    raise ValueError("as it was told")


@handler("h.fail_plain", max_attempts=3, backoff=lambda attempt: 0.01)
def fail_plain(job: Job) -> None:
    if job.attempt == 1:
        raise Retry(0.01)
    raise ValueError("as it was told")
