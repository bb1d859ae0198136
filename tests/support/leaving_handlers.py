"""Handlers that start programs, fork, and change what a process has only once."""

import asyncio
import decimal
import multiprocessing
import os
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import ProcessPoolExecutor
from os import system
from pathlib import Path
from typing import Any, Final, Literal
from unittest import mock

from supervisor import Batch, Job, handler, outlive
from tests.support.handlers import record

MODULES: Final = "tests.support.handlers,tests.support.leaving_handlers"
FORK: Final = multiprocessing.get_context("fork")
_pools: list[ProcessPoolExecutor] = []
_helpers: list[Any] = []


def _line(job: Job, before: str = "") -> str:
    """A program that runs for long. It notes its pid in a file of its job, when it has done what is *before*."""
    return f"{before} echo $$ >> {os.environ['TMPDIR']}/pids-{job.id}; exec sleep 300"


def _in_process(job: Job, method: Literal["fork", "spawn", "forkserver"]) -> None:
    child = multiprocessing.get_context(method).Process(target=os.execv, args=("/bin/sh", ["sh", "-c", _line(job)]))
    child.start()
    child.join()


class _LineOnceStopped:
    """An argument that holds up the start of its program until the run has been stopped."""

    def __init__(self, job: Job) -> None:
        self._job = job

    def __fspath__(self) -> str:
        Path(os.environ["TMPDIR"], f"starting-{self._job.id}").touch()
        while not Path(os.environ["TMPDIR"], f"stopped-{self._job.id}").exists():
            time.sleep(0.01)
        return _line(self._job)


@handler("l.program")
def program(job: Job, way: str) -> None:
    """Wait for a program, and ignore its exit code."""
    match way:
        case "run":
            subprocess.run(["/bin/sh", "-c", _line(job)], check=False)
        case "hidden":  # a grandchild that has no parent, no environment, and a session of its own
            line = f"/bin/sh -c '{_line(job)}' &"
            subprocess.run(["/bin/sh", "-c", line], env={}, start_new_session=True, stdout=subprocess.PIPE, check=False)
        case "deaf":
            subprocess.run(["/bin/sh", "-c", _line(job, "trap '' TERM;")], check=False)
        case "system":
            system(_line(job))
        case "posix_spawn":
            os.waitpid(os.posix_spawn("/bin/sh", ["sh", "-c", _line(job)], os.environ), 0)
        case "late":
            os.waitpid(os.posix_spawn("/bin/sh", ["sh", "-c", _LineOnceStopped(job)], os.environ), 0)
        case "fork" | "spawn" | "forkserver":
            _in_process(job, way)
        case "step":
            job.step("convert", system, _line(job))
        case "step with a fork":
            job.step("convert", _in_process, job, "fork")
        case "transaction":
            _in_process(job, "fork")
            with job.transaction() as conn:
                conn.execute("insert into effects values (%s, '', 0, 0, now(), 'stored')", [job.id])
    record(job, "went on")


@handler("l.program_async")
async def program_async(job: Job, way: str) -> None:
    if way == "thread":
        await asyncio.to_thread(subprocess.run, ["/bin/sh", "-c", _line(job)])
    else:
        child = await asyncio.create_subprocess_shell(_line(job, "trap '' TERM;" if way == "deaf" else ""))
        await child.wait()


@handler("l.program_batch", batch=10)
def program_batch(items: Batch[dict[str, Any]]) -> None:
    _in_process(items.jobs[0], "fork")


@handler("l.leave")
def leave(job: Job, outlives: Literal["run", "worker"] | None = None, wait: bool = False) -> None:
    """Start a program in the background."""
    words = ["/bin/sh", "-c", f"/bin/sh -c '{_line(job)}' > /dev/null 2>&1 &"]
    if outlives:
        with outlive(outlives):
            subprocess.run(words, check=True, start_new_session=True)
    else:
        subprocess.run(words, check=True, start_new_session=True)
    while wait and not job.cancelled:
        time.sleep(0.02)
    job.raise_if_cancelled()


@handler("l.shared_pool")
async def shared_pool(job: Job, wait: bool) -> None:
    """Use the pool of all jobs. It forks its process for the first of them."""
    if not _pools:
        _pools.append(ProcessPoolExecutor(1, FORK))
    record(job, str(await asyncio.get_running_loop().run_in_executor(_pools[0], os.getpid)))
    await asyncio.sleep(300 if wait else 0)


@handler("l.helpers")
async def helpers(job: Job, wait: bool) -> None:
    """Start what all jobs share with the default start method, and note the pids of those that live."""
    if not _helpers:
        with outlive("run"):
            (process := multiprocessing.Process(target=time.sleep, args=(300,), daemon=True)).start()
        _helpers.extend((process, ProcessPoolExecutor(1), multiprocessing.Manager()))
    process, pool, manager = _helpers
    in_pool = [await asyncio.wrap_future(pool.submit(function)) for function in (os.getpid, os.getppid)]
    record(job, str((process.is_alive(), in_pool, manager.list([1])[0])))
    await asyncio.sleep(300 if wait else 0)


@handler("l.exit_codes")
def exit_codes(job: Job) -> None:
    record(job, str([system("exit 0"), system("exit 3"), system("kill -9 $$")]))


@handler("l.terminate")
def terminate(job: Job) -> None:
    """End forks right after their start, and use a pool, which does that at its end."""
    codes = set()
    for _ in range(10):
        child = FORK.Process(target=time.sleep, args=(300,))
        child.start()
        child.terminate()
        child.join()
        codes.add(child.exitcode)
    with FORK.Pool(2) as pool:
        record(job, str((codes == {-signal.SIGTERM}, pool.map(abs, [-1, -2]))))


def _rest(path: Path) -> None:
    path.write_text(f"{os.getpid()}\n")
    time.sleep(300)


@handler("l.rest")
def rest(job: Job) -> None:
    """Leave a fork, which is made while a connection of the worker is in use."""
    with job.transaction():
        FORK.Process(target=_rest, args=(Path(os.environ["TMPDIR"], f"pids-{job.id}"),)).start()


def _fork_and_leave(job: Job, how: str) -> None:
    if pid := os.fork():
        record(job, str(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])))
    elif how == "exit":
        sys.exit(7)
    elif how == "raise":
        raise ValueError("only in the fork")


@handler("l.raw_fork")
def raw_fork(job: Job, how: str) -> None:
    _fork_and_leave(job, how)


@handler("l.raw_fork_async")
async def raw_fork_async(job: Job, how: str) -> None:
    _fork_and_leave(job, how)


@handler("l.raw_fork_after_step")
def raw_fork_after_step(job: Job, how: str) -> None:
    job.step("pid", os.getpid)
    _fork_and_leave(job, how)


@handler("l.raw_fork_async_after_step")
async def raw_fork_async_after_step(job: Job, how: str) -> None:
    await job.step("pid", os.getpid)
    _fork_and_leave(job, how)


def _divide(job: Job, digits: int | None) -> None:
    if digits:
        decimal.getcontext().prec = digits
    record(job, str(decimal.Decimal(1) / 3))


@handler("l.divide")
def divide(job: Job, digits: int | None = None) -> None:
    _divide(job, digits)


@handler("l.divide_async")
async def divide_async(job: Job, digits: int | None = None) -> None:
    _divide(job, digits)


@handler("l.slow_start")
def slow_start(job: Job) -> None:
    """Start a program while another start waits at its pipe, as it does if a fork has inherited that."""
    read = os.read

    def held(descriptor: int, size: int) -> bytes:
        if threading.current_thread() is starting:
            waits.set()
            may_end.wait(60)
        return read(descriptor, size)

    waits, may_end = threading.Event(), threading.Event()
    starting = threading.Thread(target=subprocess.run, args=(["true"],))
    with mock.patch("os.read", held):
        starting.start()
        waits.wait(60)
        subprocess.run(["true"], check=True)
        record(job, "meanwhile" if starting.is_alive() else "afterwards")
        may_end.set()
        starting.join()


@handler("l.directory")
def directory(job: Job, go_to: str | None = None) -> None:
    if go_to:
        os.chdir(go_to)
    record(job, os.getcwd())


if digits := os.environ.get("DIGITS"):
    decimal.getcontext().prec = int(digits)
