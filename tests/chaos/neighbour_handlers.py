"""Healthy kinds, and kinds that hang, crash and leak. They also run on releases without `isolated=`."""

import asyncio
import ctypes
import inspect
import socket
import time

from supervisor import Job, handler
from tests.support.handlers import record

_ISOLATED = {"isolated": True} if "isolated" in inspect.signature(handler).parameters else {}
_leaked: list[bytes] = []


@handler("healthy.waits")
async def waits(job: Job, seconds: float) -> None:
    record(job, "start")
    await asyncio.sleep(seconds)


@handler("healthy.works")
def works(job: Job, seconds: float) -> None:
    record(job, "start")
    computed = time.thread_time() + min(seconds, 0.02)
    while time.thread_time() < computed:
        sum(range(1000))
    time.sleep(seconds)


def hangs(job: Job) -> None:
    record(job, "start")
    ours, _theirs = socket.socketpair()
    ours.recv(1)


def crashes(job: Job) -> None:
    record(job, "start")
    time.sleep(0.1)
    ctypes.string_at(0)


for _number in range(5):
    handler(f"bad.hangs{_number}", timeout=1, kill_after=1, max_attempts=2)(hangs)
    handler(f"bad.crashes{_number}")(crashes)


@handler("bad.leaks", **_ISOLATED)
def leaks(job: Job) -> None:
    record(job, "start")
    _leaked.append(b"x" * 40 * 2**20)
    time.sleep(0.2)
