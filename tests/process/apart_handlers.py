"""Kinds that hang, crash or grow, isolated kinds, and healthy neighbours. Each runs until a file exists."""

import asyncio
import ctypes
import logging
import mmap
import multiprocessing
import os
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from supervisor import AsyncJob, Batch, Job, handler, on_worker_start, workflow
from tests.support.handlers import record

LEAKED: list[bytes] = []
PRELOADED = bytearray(b"x") * (int(os.environ.get("PRELOAD_MB", "0")) * 2**20)


def until(job: Job, file: str) -> None:
    record(job, "start")
    while not os.path.exists(file):
        time.sleep(0.02)
    record(job, "done")


def misbehave(job: Job, how: str, file: str) -> None:
    if how == "wait":
        until(job, file)
        return
    record(job, "start")
    if how == "hang":
        time.sleep(600)
    elif how == "freeze":
        ctypes.PyDLL(None).sleep(int(file or 600))  # PyDLL keeps the GIL
    elif how == "thread":
        threading.Thread(target=time.sleep, args=[600], name="uploader").start()
    elif how == "leak":
        LEAKED.append(b"x" * (40 * 2**20))
    elif how == "crash":
        ctypes.string_at(0)
    record(job, "done")


@on_worker_start
def bind_port() -> Iterator[None]:
    """Only one process can do this at a time."""
    if port := os.environ.get("BIND_PORT"):
        with socket.create_server(("127.0.0.1", int(port))):
            yield
    else:
        yield


@on_worker_start
def load_model() -> None:
    """Takes START_S seconds, and then waits while the file START_GATE exists. Fails while START_ERROR exists."""
    if os.path.exists(os.environ.get("START_ERROR", "")):
        raise ConnectionError("the model store is down")
    time.sleep(float(os.environ.get("START_S", "0")))
    while os.path.exists(os.environ.get("START_GATE", "")):
        time.sleep(0.02)


@handler("a.flaky", timeout=1, kill_after=0.2, max_attempts=1, max_crashes=1)
def flaky(job: Job, how: str = "well", file: str = "") -> None:
    misbehave(job, how, file)


@handler("a.fragile", max_attempts=1, max_crashes=1)
def fragile(job: Job, how: str = "well", file: str = "") -> None:
    misbehave(job, how, file)


@handler("a." + "long_" * 12, max_crashes=1)
def long_name(job: Job, how: str = "well") -> None:
    misbehave(job, how, "")


@handler("a.main", main_thread="MAIN_THREAD" in os.environ, max_crashes=1)
def in_main(job: Job, how: str = "well", file: str = "") -> None:
    misbehave(job, how, file)


@handler("a.fax", max_attempts=1, max_crashes=0)
def fax(job: Job, file: str) -> None:
    until(job, file)


@handler("a.healthy")
def healthy(job: Job, file: str) -> None:
    until(job, file)


@handler("a.alone", isolated=True, kill_after=0.2, max_attempts=1, max_crashes=1)
def alone(job: Job, how: str = "well", file: str = "") -> None:
    misbehave(job, how, file)


@handler("a.empty", isolated=True)
def empty() -> None:
    """Do nothing."""


@handler("a.clears_environment", isolated=True)
def clears_environment() -> None:
    os.environ.clear()


@handler("a.empty_reused", isolated="reuse")
def empty_reused() -> None:
    """Do nothing."""


@handler("a.daemon", isolated=True)
def daemon(file: str) -> None:
    """Leave a process that is no longer a child of this one."""
    subprocess.run(["sh", "-c", f"sleep 600 > /dev/null 2>&1 & echo $! > {file}"], check=True, start_new_session=True)


@handler("a.polite", isolated=True)
async def polite(job: Job) -> None:
    record(job, "start")
    try:
        await asyncio.sleep(600)
    finally:
        record(job, "stopped")


@handler("a.commit", isolated=True, result_for=60, max_attempts=2)
def commit(job: Job, value: int) -> int:
    logging.getLogger("shop").warning("doubling %s", value)
    if job.attempt == 1:
        raise ConnectionError("not yet")
    with job.transaction() as conn:
        conn.execute(
            "insert into effects (job_id, kind, attempt, pid, note) values (%s, 'a.commit', 0, 0, 'done')", [job.id]
        )
        job.set_result(2 * value)
    return 2 * value


@handler("a.grow", isolated=True, max_memory_mb=60, max_attempts=1)
def grow(job: Job, mib: int, file: str, in_child: bool = False) -> None:
    if in_child:
        subprocess.run(
            [sys.executable, "-c", f"import time; kept = b'x' * ({mib} * 2**20); time.sleep(600)"], check=True
        )
    kept = b"x" * (mib * 2**20)
    until(job, file)
    del kept


@handler("a.share", isolated=True, max_memory_mb=60, max_attempts=1)
def share(file: str) -> None:
    """Has 40 MiB of its own, which three children share, and maps 100 MiB of *file*."""
    kept = b"x" * (40 * 2**20)
    with Path(file).open("rb") as source, mmap.mmap(source.fileno(), 0, prot=mmap.PROT_READ) as mapped:
        assert mapped.find(kept[:1]) == -1
        with multiprocessing.get_context("fork").Pool(3) as pool:
            pool.map(time.sleep, [1.5] * 3)


@dataclass
class Item:
    file: str


@handler("a.batch", isolated=True, batch=10)
def together(items: Batch[Item]) -> None:
    with Path(items[0].file).open("a") as file:
        file.write(f"{len(items)}\n")


@workflow("a.flow", isolated=True)
async def flow(job: AsyncJob) -> None:
    await job.step("first", record, job, "first")
    await job.sleep("pause", 0.1)
    await job.step("second", record, job, "second")


@handler("a.warm", isolated="reuse", max_processes=1, max_memory_mb=60, kill_after=0.2, max_attempts=1, max_crashes=1)
def warm(job: Job, how: str = "well", file: str = "") -> None:
    misbehave(job, how, file)


@handler("a.large", isolated=True, max_memory_mb=400)
def large(job: Job, file: str) -> None:
    until(job, file)


@handler("a.indirect", isolated=True, max_memory_mb=30, max_attempts=1)
def indirect(job: Job, shared: bool, file: str) -> None:
    memory = mmap.mmap(-1, len(PRELOADED)) if shared else PRELOADED
    for page in range(0, len(memory), mmap.PAGESIZE):
        memory[page] = 1
    until(job, file)


@handler("a.scratch", isolated="reuse", max_processes=1, max_crashes=1)
def scratch(job: Job, how: str, media: str) -> None:
    Path(tempfile.mkdtemp(prefix=how), "page").touch()
    for place in (None, media):
        os.close(tempfile.mkstemp(prefix=how, dir=place)[0])
    tempfile.NamedTemporaryFile(prefix=how, delete=False).close()
    with tempfile.TemporaryDirectory(prefix="scratch") as folder, tempfile.NamedTemporaryFile(prefix="scratch"):
        os.close(tempfile.mkstemp(dir=folder)[0])
        misbehave(job, how, "")


@handler("a.compute", max_crashes=1)
def compute(job: Job, how: str = "well") -> None:
    if how == "crash":
        misbehave(job, how, "")
    record(job, "start")
    end = time.thread_time() + 0.08
    while time.thread_time() < end:
        sum(range(10_000))
    record(job, "done")


@handler("a.webhook", max_attempts=1)
async def webhook(job: Job, file: str) -> None:
    record(job, "start")
    while not os.path.exists(file):
        await asyncio.sleep(0.02)
    await asyncio.sleep(0.05)


@handler("a.swell")
async def swell(job: Job) -> None:
    record(job, "start")
    for _ in range(100):
        LEAKED.append(b"x" * (2 * 2**20))
        await asyncio.sleep(0.1)
