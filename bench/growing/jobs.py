"""The handlers of `bench growth`. Each does as little as its feature allows."""

import asyncio
import logging
import os
import random
import signal
from typing import Any, Final

from pydantic import BaseModel

from supervisor import AsyncJob, Batch, Cancel, Ended, Job, NewJob, Reject, enqueue_many, handler, workflow

ARRIVAL_GAP_S: Final = 0.1
"""The time between signals or child jobs that arrive one by one."""

_log = logging.getLogger(__name__)


@handler("empty")
async def empty(text: str = "") -> None:
    """Do nothing."""


KINDS: Final = [f"kind{number}" for number in range(12)]


def _kill_once(file: str) -> None:
    if os.path.exists(file):
        os.remove(file)
        os.kill(os.getpid(), signal.SIGKILL)


def _declare(kind: str) -> None:
    @handler(kind)
    async def healthy(kill_once: str = "") -> None:
        """Do nothing. If the file *kill_once* exists, delete it, and have the worker killed."""
        if kill_once:
            _kill_once(kill_once)


for _kind in KINDS:
    _declare(_kind)


@handler("echo", result_for=3600)
async def echo(text: str = "") -> str:
    """Store a result."""
    return text


@handler("logs")
async def logs(text: str = "") -> None:
    """Log a line."""
    _log.warning("%s", text)


@handler("batched", batch=100)
async def batched(items: Batch[dict[str, Any]]) -> None:
    """Take jobs in batches."""


@handler("reused", isolated="reuse")
def reused(text: str = "") -> None:
    """Run in a reused process."""


@handler("isolated", isolated=True)
def isolated(text: str = "") -> None:
    """Run in a process of its own."""


@handler("flaky", backoff=lambda *_: 0.01)
async def flaky(job: Job, text: str = "") -> None:
    """Fail once."""
    if job.attempt == 1:
        raise ValueError(text)


@handler("writes")
async def writes(job: Job, text: str = "") -> None:
    """Commit with the job."""
    async with job.transaction() as conn:
        await conn.execute("delete from supervisor.job where false")


@handler("calls", needs="api")
async def calls(text: str = "") -> None:
    """Depend on a service."""


@handler("clean_up")
async def clean_up(ended: Ended) -> None:
    """Follow a failure."""


@handler("fails", when_dead=clean_up)
async def fails(text: str = "") -> None:
    """Become dead."""
    raise Cancel(text)


@handler("chain")
async def chain(job: Job, count: int) -> None:
    """Enqueue a successor."""
    if count > 1:
        async with job.transaction() as conn:
            await chain.enqueue(conn, count - 1)


@handler("fan_out")
async def fan_out(job: Job, count: int) -> None:
    """Enqueue many jobs."""
    async with job.transaction() as conn:
        await enqueue_many(conn, [empty.new_job(str(number)) for number in range(count)])


class Address(BaseModel):
    """A model whose jobs set only some fields."""

    street: str = ""
    city: str = ""


@handler("partial", result_for=3600)
async def partial(addresses: tuple[Address, ...]) -> tuple[Address, ...]:
    """Take models, and return the first."""
    return addresses[:1]


@handler("hands_on", timeout=0.01)
async def hands_on(job: AsyncJob, left: int) -> None:
    """Do one item in each run, which ends by its timeout."""
    if left:
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            await job.restart(left=left - 1)


async def _call(item: int) -> int:
    return item


async def _reverse(result: object) -> None: ...


async def _write(job: Job, count: int) -> None:
    stream = job.stream()
    for number in range(count):
        stream.write(number)


async def _branch(job: AsyncJob, shape: str, item: int) -> None:
    if shape == "gathers":
        await job.gather("part", [empty.new_job(str(item))], item=item)
    elif shape == "documents":
        await job.step("call", _call, item, item=item)
        await job.wait_for(f"go {item}")
        await job.step("store", _call, item, item=item)
    elif shape == "late-gathers":
        await job.gather("part", [NewJob("empty", in_=item * ARRIVAL_GAP_S)], item=item)
    elif shape == "states":
        job.set_state({"item": await job.step("call", _call, item, item=item)})
    elif shape == "sleeps":
        await job.sleep("rest", 0.001 * (item % 50), item=item)
    elif shape == "timeouts":
        async with job.timeout(3600):
            await job.step("call", _call, item, item=item)
    elif shape == "cancelled":
        await job.sleep("rest", 3600, item=item)
    else:
        await job.step("call", _call, item, item=item)


@workflow("flow", compensate={"call": _reverse, "parts": _reverse})
async def flow(job: AsyncJob, shape: str, count: int, rejects: bool = False) -> None:
    """Do *count* things of one *shape*."""
    if shape == "steps":
        for item in range(count):
            await job.step("call", _call, item, item=item)
    elif shape == "children":
        await job.gather("parts", [empty.new_job(str(item)) for item in range(count)])
    elif shape == "late-children":
        turns = random.Random(count).sample(range(count), count)
        await job.gather("parts", [NewJob("empty", in_=turn * ARRIVAL_GAP_S / 5) for turn in turns])
    elif shape == "waiting-children":
        await job.gather("flows", [flow.new_job("signal", item) for item in range(count)])
    elif shape == "dead-children":
        await job.gather("failures", [fails.new_job(str(item)) for item in range(count)])
    elif shape == "approval":
        await job.step("call", _call, count)
        await job.wait_for(f"approval:{count}")
    elif shape == "messages":
        for _ in range(count):
            await job.receive("topic")
    elif shape == "signal":
        await job.wait_for(f"go {count}")
    elif shape == "stream":
        await job.step("write", _write, job, count)
    else:
        limit = 10 if shape == "limited" else None
        branches = [job.spawn("branch", _branch, job, shape, item, item=item, limit=limit) for item in range(count)]
        if shape == "cancelled":
            await job.step("call", _call, -1)
            for branch in branches:
                branch.cancel()
        await job.wait_all(branches, return_exceptions=shape == "cancelled")
    if rejects:
        raise Reject("declined")
