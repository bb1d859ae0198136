"""The kinds that test services run.

Each job writes what it did to the table `effects`, on a separate connection that commits at once. So the row stays,
whatever happens to the job or its worker. The note `start` comes before anything that may not end, and `done` comes
at the end.
"""

import asyncio
import ctypes
import gc
import os
import signal
import sys
import threading
import time
from typing import Any

import psycopg

from supervisor import Cancel, Job, Retry, Snooze, handler


class _Recorder:
    """The connection on which one process writes effects. Threads share it, because a session costs more than a job."""

    def __init__(self, conninfo: str) -> None:
        self._conninfo = conninfo
        self._lock = threading.Lock()
        self._conn: psycopg.Connection[tuple[Any, ...]] | None = None

    def write(self, job: Job, note: str) -> None:
        with self._lock:
            if self._conn is None or self._conn.closed:
                self._conn = psycopg.connect(self._conninfo, autocommit=True, application_name="effects")
            self._conn.execute(
                "insert into effects (job_id, kind, attempt, pid, note) values (%s, %s, %s, %s, %s)",
                [job.id, job.kind, job.attempt, os.getpid(), note],
            )


# The pid is part of the key: a connection and its lock must never be used on both sides of a fork.
_recorders: dict[tuple[int, str], _Recorder] = {}


def record(job: Job, note: str) -> None:
    """Write one effect and commit it."""
    conninfo = os.environ["EFFECTS_DATABASE_URL"]
    _recorders.setdefault((os.getpid(), conninfo), _Recorder(conninfo)).write(job, note)


@handler("t.noop")
async def noop() -> None:
    """Do nothing."""


@handler("t.effect")
async def effect(job: Job, note: str = "done") -> None:
    record(job, note)


@handler("t.effect_sync")
def effect_sync(job: Job, note: str = "done") -> None:
    record(job, note)


@handler("t.sleep")
async def sleep(job: Job, seconds: float) -> None:
    record(job, "start")
    await asyncio.sleep(seconds)
    record(job, "done")


@handler("t.sleep_sync")
def sleep_sync(job: Job, seconds: float) -> None:
    record(job, "start")
    time.sleep(seconds)
    record(job, "done")


@handler("t.wait")
async def wait(job: Job, file: str, least_s: float = 0.0, then_s: float = 0.0) -> None:
    """Run for *least_s* seconds, then until *file* exists, and then for *then_s* seconds."""
    record(job, "start")
    await asyncio.sleep(least_s)
    while not os.path.exists(file):
        await asyncio.sleep(0.1)
    await asyncio.sleep(then_s)
    record(job, "done")


@handler("t.wait_sync")
def wait_sync(job: Job, file: str, then_s: float = 0.0) -> None:
    """The same in a thread, which never checks for cancellation."""
    record(job, "start")
    while not os.path.exists(file):
        time.sleep(0.1)
    time.sleep(then_s)
    record(job, "done")


@handler("t.wait_and_crash")
async def wait_and_crash(job: Job, file: str) -> None:
    """Run until *file* exists. The first run then kills its worker."""
    record(job, "start")
    while not os.path.exists(file):
        await asyncio.sleep(0.1)
    if not job.crashes:
        os.kill(os.getpid(), signal.SIGKILL)


@handler("t.shut_down")
async def shut_down(job: Job) -> None:
    """Send SIGTERM to all processes of the supervisor, and end during the drain."""
    os.killpg(os.getsid(0), signal.SIGTERM)
    await asyncio.sleep(0.2)
    record(job, "done")


@handler("t.stubborn")
async def stubborn(job: Job, seconds: float) -> None:
    """Run for *seconds*, and ignore cancellation."""
    record(job, "start")
    end = time.monotonic() + seconds
    while (left := end - time.monotonic()) > 0:
        await _sleep_despite_cancellation(job, left)
    record(job, "done")


async def _sleep_despite_cancellation(job: Job, seconds: float) -> None:
    """In the handler itself, this would give every application that imports this module a warning in the check."""
    try:
        await asyncio.sleep(seconds)
    except asyncio.CancelledError:
        record(job, "cancelled")


@handler("t.fail")
async def fail(job: Job, times: int = 1_000_000) -> None:
    """Fail at the first *times* attempts."""
    if job.attempt <= times:
        record(job, "failed")
        raise RuntimeError(f"attempt {job.attempt} of job {job.id} fails as it was told")
    record(job, "done")


@handler("t.retry")
async def retry(job: Job, after: float, times: int = 1) -> None:
    record(job, "retry" if job.attempt <= times else "done")
    if job.attempt <= times:
        raise Retry(after, "told to")


@handler("t.snooze")
async def snooze(job: Job, after: float, until: float) -> None:
    """Snooze until the Unix time *until*."""
    if time.time() < until:
        record(job, "snoozed")
        raise Snooze(after)
    record(job, "done")


@handler("t.cancel")
async def cancel(job: Job, reason: str = "told to") -> None:
    record(job, "cancel")
    raise Cancel(reason)


@handler("t.raise_system_exit")
async def raise_system_exit(job: Job, code: int = 3) -> None:
    record(job, "start")
    sys.exit(code)


@handler("t.raise_system_exit_sync")
def raise_system_exit_sync(job: Job, code: int = 3) -> None:
    record(job, "start")
    sys.exit(code)


@handler("t.keyboard_interrupt")
async def keyboard_interrupt(job: Job) -> None:
    record(job, "start")
    raise KeyboardInterrupt


@handler("t.segv")
async def segv(job: Job) -> None:
    record(job, "start")
    os.kill(os.getpid(), signal.SIGSEGV)


@handler("t.segv_read")
async def segv_read(job: Job) -> None:
    """Read address 0, as a broken extension does."""
    record(job, "start")
    ctypes.string_at(0)


@handler("t.segv_read_sync")
def segv_read_sync(job: Job) -> None:
    """The same in a thread."""
    record(job, "start")
    ctypes.string_at(0)


@handler("t.exit")
async def exit_now(job: Job, code: int = 7) -> None:
    """End the process without a word, as a C library may."""
    record(job, "start")
    os._exit(code)


@handler("t.exit_sync")
def exit_now_sync(job: Job, code: int = 7) -> None:
    """The same in a thread."""
    record(job, "start")
    os._exit(code)


@handler("t.allocate")
async def allocate(job: Job, seconds: float) -> None:
    """Make and drop many objects, so that the garbage collector finds whatever a fork left behind."""
    end = time.monotonic() + seconds
    rounds = 0
    while rounds < 2 or time.monotonic() < end:
        rounds += 1
        kept = [[{"number": number} for number in range(200)] for _ in range(50)]
        kept[0].append({"cycle": kept})  # type: ignore[dict-item]
        del kept
        gc.collect()
        await asyncio.sleep(0)
    record(job, "done")


@handler("t.stubborn_sync")
def stubborn_sync(job: Job, seconds: float) -> None:
    """Run for *seconds* in a thread, and never check for cancellation."""
    record(job, "start")
    time.sleep(seconds)
    record(job, "done")


@handler("t.block")
async def block(job: Job, seconds: float) -> None:
    """Hold up the worker's loop; other threads run."""
    record(job, "start")
    time.sleep(seconds)
    record(job, "done")


@handler("t.gil")
def gil(job: Job, seconds: float) -> None:
    """Hold the interpreter lock: no other Python code of the process runs. In C, so a signal does not end it."""
    record(job, "start")
    end = time.monotonic() + seconds
    while (left := end - time.monotonic()) > 0:
        ctypes.PyDLL(None).usleep(int(min(left, 60) * 1_000_000))  # PyDLL keeps the lock, unlike CDLL
    record(job, "done")


_leaked: list[bytearray] = []


@handler("t.leak")
def leak(job: Job, mib: int = 1, seconds: float = 0.1) -> None:
    """Leak *mib* MiB in each run."""
    _leaked.append(bytearray(b"x") * (mib * 2**20))
    time.sleep(seconds)
    record(job, "done")


@handler("t.smile")
def smile() -> None:
    raise ValueError("no \N{SLIGHTLY SMILING FACE}")
