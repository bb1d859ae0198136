"""The handlers that the benches run."""

import asyncio
import logging
import os
import socket
import time
from datetime import UTC, datetime

from bench.peers.shell import LONG_S, LONG_STEPS, MARKS, STEPS
from bench.tools.starts import IS_WATCHED, mark_start
from bench.tools.workload import EFFECT
from supervisor import Job, handler, workflow

SOCKET = "BENCH_SOCKET"
_socket: socket.socket | None = None
log = logging.getLogger("bench")


@handler("bench.noop")
async def noop(n: int, note: str) -> None:
    """Do nothing: what is left is the cost of the queue."""
    if IS_WATCHED:
        mark_start()


@handler("bench.mark")
async def mark(n: int, note: str) -> None:
    """Send the start time to the bench in a datagram."""
    _report(f"{n} {time.monotonic_ns()}")


@handler("bench.account")
async def for_account(n: int, account: int, note: str) -> None:
    """Do nothing. Keys can name the account."""
    if IS_WATCHED:
        mark_start()


@handler("bench.write")
async def write(job: Job, n: int, account: int, note: str) -> None:
    """Insert one row in the job's transaction."""
    async with job.transaction() as conn:
        await conn.execute(EFFECT, [n])


@handler("bench.fail", max_attempts=1)
async def fail(n: int, account: int, note: str) -> None:
    """Raise, at the only attempt."""
    raise ValueError(f"order {n} has no address")


@handler("bench.tell")
async def tell(n: int, account: int, note: str) -> None:
    """Log one line."""
    log.info("order %s was sent", n)


def _report(word: str) -> None:
    global _socket
    if _socket is None:
        _socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        _socket.connect(os.environ[SOCKET])
    _socket.send(word.encode())


async def step(n: int, number: int) -> int:
    """Do nothing, unless the bench listens. Then send it the start time and sleep."""
    if IS_WATCHED:
        mark_start()
    if SOCKET in os.environ:
        _report(f"{n * MARKS + number} {time.monotonic_ns()} {os.getpid()}")
        await asyncio.sleep(LONG_S)
    return number


@workflow("bench.steps")
async def steps(job: Job, n: int, note: str) -> None:
    """Steps, one after the other."""
    for number in range(LONG_STEPS if SOCKET in os.environ else STEPS):
        await job.step("step", step, n, number)


@workflow("bench.step")
async def one_step(job: Job, n: int, account: int, note: str) -> None:
    """One step."""
    await job.step("step", step, n, 0)


@workflow("bench.wait")
async def wait(job: Job, n: int) -> None:
    """Wait for a signal that never comes."""
    await job.wait_for(f"bench:{n}")


@workflow("bench.woken")
async def woken(job: Job, n: int, until: float | None) -> None:
    """Wait for a signal or a time, then send the bench the time at which the job resumed."""
    if until is None:
        await job.wait_for(f"bench:{n}")
    else:
        await job.sleep_until("time", datetime.fromtimestamp(until, UTC))
    _report(f"{n * MARKS} {time.monotonic_ns()} {os.getpid()}")


@handler("bench.hold", max_crashes=1_000)
async def hold(seconds: float) -> None:
    """Run for a while."""
    await asyncio.sleep(seconds)
