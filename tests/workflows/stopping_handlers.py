"""Handlers whose runs are stopped in the middle of their steps."""

import functools
import os
import time

from supervisor import Job, handler, middleware
from tests.support.handlers import record


def until(path):
    while not os.path.exists(path):
        time.sleep(0.01)


@handler("stop.campaign")
async def campaign(job: Job, go: str) -> None:
    def send(branch, number):
        record(job, f"{branch} {number}")
        until(go)

    async def branch(name):
        for number in range(3):
            await job.step("send", send, name, number)

    await job.wait_all([job.spawn("branch", branch, name) for name in "ab"])


@handler("stop.saga")
def saga(job: Job, go: str) -> None:
    def ship():
        record(job, "ship")
        until(go)
        raise ValueError("too late")

    try:
        job.step("ship", ship)
    except BaseException:
        try:
            job.step("refund", record, job, "refund")
        finally:
            record(job, "left")


@handler("stop.slow_thread", timeout=0.5, kill_after=1, backoff=lambda _: 0)
async def slow_thread(job: Job) -> None:
    def charge():
        record(job, "charge")
        if job.token == 1:
            time.sleep(600)

    await job.step("charge", charge)


def logged(function):
    @functools.wraps(function)
    def call(*args, **kwargs):
        return function(*args, **kwargs)

    return call


@handler("stop.decorated", result_for=60)
@logged
async def decorated(job: Job) -> list[str]:
    await job.step_transaction("book", lambda conn: conn.execute("select").rowcount)
    return await job.wait_all([job.spawn("pay", job.step, "charge", str, "paid"), job.spawn("go", job.wait_for, "go")])


@handler("stop.refused")
async def refused(job: Job) -> None:
    await job.step("charge", record, job, "charge")


@handler("stop.beside", result_for=60)
async def beside(job: Job, go: str) -> str:
    """Its waits end while a step keeps it in the worker."""
    slow = job.spawn("slow", job.step, "slow", until, go)
    await job.sleep("nap", 0.05)
    await job.step("woke", record, job, "woke")
    answer = await job.wait_for("answer")
    await job.step("heard", record, job, "heard")
    await slow
    return answer


@middleware
async def audited(job: Job):
    if job.kind == "stop.audited":
        await job.step("before", record, job, "before")
    yield
    if job.kind == "stop.audited":
        await job.step("after", record, job, "after")


@handler("stop.audited")
async def inside_middleware(job: Job) -> None:
    await job.wait_all([job.spawn("a", job.sleep, "a", 0.05), job.spawn("b", job.sleep, "b", 0.1)])
