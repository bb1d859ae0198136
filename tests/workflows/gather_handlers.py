"""Handlers for the tests of `job.gather`. A parent is told which jobs to gather, as [kind, payload, options]."""

import asyncio
import os
from dataclasses import dataclass
from datetime import date
from typing import Any

from supervisor import Batch, Job, NewJob, handler
from tests.support.blocks import EMPTY_WRITE


def new_jobs(specs):
    return [NewJob(kind, payload, **options) for kind, payload, options in specs]


@handler("g.parent", result_for=600, max_attempts=1)
async def parent(job: Job, specs: list[Any], then: str | None = None) -> list[str]:
    results = await job.gather("parts", new_jobs(specs))
    if then is not None:
        await job.wait_for(then)
    return [repr(one) for one in results]


@handler("g.book", result_for=600)
async def book(job: Job, pages: int, size: int) -> list[int]:
    texts = await job.gather("pages", [page.new_job(number, size) for number in range(pages)])
    await job.wait_for("print")
    return [len(texts), sum(map(len, texts)), *(int(text[0]) for text in texts)]


@handler("g.page")
async def page(number: int, size: int) -> str:
    return str(number % 10) * size


@handler("g.day")
async def day(number: int) -> date:
    return date(2026, 1, number)


@handler("g.brief", result_for=1)
async def brief() -> int | None:
    return 42


@handler("g.nothing")
async def nothing() -> None: ...


@handler("g.unannotated")
async def unannotated(storable: bool = True):
    return 7 if storable else object()


class Opaque:
    pass


@handler("g.opaque")
async def opaque() -> Opaque:
    return Opaque()


@dataclass
class Day:
    number: int


@handler("g.days", batch=10)
async def days(items: Batch[Day]) -> list[date | Exception]:
    return [date(2026, 1, item.number) for item in items]


@handler("g.commits")
async def commits(job: Job, then: str = "return", until: str | None = None) -> int | None:
    async with job.transaction() as conn:
        await conn.execute(EMPTY_WRITE)
        if then == "set":
            job.set_result(5)
    while until is not None and not os.path.exists(until):
        await asyncio.sleep(0.02)
    if then == "raise":
        raise ValueError("after the commit")
    if then == "die":
        os._exit(1)
    return None if then == "set" else 6


@handler("g.fails_once", max_attempts=1)
async def fails_once(job: Job) -> int:
    if job.token == 1:
        raise ValueError("the first time")
    return 8


@handler("g.ordered", ordering_key="declared")
async def ordered() -> None: ...


@handler("g.behind", max_attempts=1)
async def behind(job: Job) -> None:
    await job.gather("parts", [nothing.new_job(), nothing.at(after=[job.id]).new_job()])


@handler("g.forwards")
async def forwards(job: Job) -> None:
    await job.gather("parts", [nothing.at(headers=dict(job.headers), in_=3600).new_job()])


@handler("g.steps")
async def steps(job: Job) -> None:
    for number in range(3):
        await job.step("count", int, number)


@handler("g.slow_to_stop")
async def slow_to_stop(job: Job, until: str) -> int:
    try:
        while job.token == 1:
            await asyncio.sleep(0.02)
    finally:
        while not os.path.exists(until):
            await asyncio.sleep(0.02)
    return 9
