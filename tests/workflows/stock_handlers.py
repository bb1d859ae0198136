"""Handlers with and without steps. Each returns what is replaced in its worker."""

import asyncio
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from supervisor import Job, handler, middleware

entered: set[str] = set()


@middleware
def around(job: Job) -> Iterator[None]:
    yield


def replaced() -> list[str]:
    loop = asyncio.get_running_loop()
    functions = (
        *(threading.Thread.start, ThreadPoolExecutor.submit, threading.Semaphore.acquire, asyncio.wait_for),
        *(asyncio.Lock.acquire, asyncio.Timeout.reschedule, asyncio.Timeout.__aexit__),
    )
    found = [one.__qualname__ for one in functions if hasattr(one, "__wrapped__")]
    return [*found, *({"call_at", "call_later"} & vars(loop).keys()), *["factory"] * bool(loop.get_task_factory())]


@handler("stock.no_job", result_for=60)
async def without_job() -> list[str]:
    return replaced()


@handler("stock.no_steps", result_for=60, steps=False)
async def without_steps(job: Job) -> list[str]:
    return replaced()


def _note(frame, event, called):
    if called in (sys._getframe, sys._current_frames):
        entered.update([frame.f_code.co_qualname] * ("/supervisor/workflows/" in frame.f_code.co_filename))


@handler("stock.steps", result_for=60)
async def with_steps(job: Job) -> list[str]:
    sys.setprofile(lambda frame, event, called: _note(frame, event, called if event == "c_call" else None))
    async with job.timeout(60):
        both = [job.spawn("sleep", job.sleep, "short", 0.5), job.spawn("fail", job.step, "fail", int, "x")]
        await job.wait_all(both, return_exceptions=True)
    sys.setprofile(None)
    return [*replaced(), *entered]
