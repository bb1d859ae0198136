"""Handlers that have turned off both kinds of retry, and run until a file exists."""

import asyncio
import os
import time

from supervisor import Job, handler
from tests.support.handlers import record


def until(job: Job, file: str) -> None:
    record(job, "start")
    while not os.path.exists(file):
        time.sleep(0.02)


handler("u.sync", max_attempts=1, max_crashes=0)(until)
handler("u.isolated", max_attempts=1, max_crashes=0, isolated=True)(until)


@handler("u.blocking", max_attempts=1, max_crashes=0)
async def blocking(job: Job, file: str) -> None:
    until(job, file)


@handler("u.async", max_attempts=1, max_crashes=0)
async def awaiting(job: Job, file: str) -> None:
    record(job, "start")
    while not os.path.exists(file):
        await asyncio.sleep(0.02)
