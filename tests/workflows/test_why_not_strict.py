"""The source of a handler shows the calls that a replay could not repeat."""

import asyncio
import json
import linecache
from concurrent.futures import ThreadPoolExecutor

import pytest

from supervisor import Job, handler
from supervisor.core.model.handler import _registry
from supervisor.testing import why_not_strict


async def fetch(url):
    async with asyncio.timeout(5):
        return await asyncio.gather(asyncio.sleep(0, url))


async def page(run: Job, url):
    return await run.step("fetch", fetch, url)


async def gathers(job: Job):
    pages = [page(job, url) for url in "ab"]
    await asyncio.gather(*pages)  # job.spawn


async def limits(job: Job):
    async with asyncio.timeout(5):  # job.timeout
        await job.wait_for("approval")


def pools(job: Job):
    with ThreadPoolExecutor() as pool:
        pool.submit(job.step, "one", int)  # job.spawn


def has_block(job: Job):
    with job.step_transaction("book"):  # job.step_transaction(name, function
        pass


async def replayable(job: Job):
    heartbeat = asyncio.create_task(asyncio.sleep(60))
    async with job.timeout(5):
        pages = await job.wait_all([job.spawn("page", page, job, url, item=url) for url in "ab"])
    await asyncio.to_thread(json.dumps, pages)
    heartbeat.cancel()


async def draws_in_a_timeout(job: Job):
    async with asyncio.timeout(5):
        await fetch(job.uuid())


def upload_all(results):
    with ThreadPoolExecutor() as pool:
        pool.map(str, results)


def collects_results(job: Job):
    results = []
    results.append(job.step("one", int))
    job.step("upload", upload_all, results)


async def passes_a_value_to_a_thread(job: Job):
    await asyncio.to_thread(print, job.uuid(), job.step_key("charge"))


async def draws_in_a_thread(job: Job):
    await asyncio.to_thread(lambda: job.uuid())  # job.spawn  # noqa: PLW0108


def reasons(function):
    try:
        return why_not_strict(handler("strictness")(function))
    finally:
        del _registry["strictness"]


@pytest.mark.parametrize("function", [gathers, limits, pools, has_block, draws_in_a_thread])
def test_the_line_and_the_remedy_are_named(function):
    [reason] = reasons(function)
    path, line, advice = reason.split(":", 2)
    remedy = linecache.getline(path, int(line)).split("# ")[1]
    assert remedy.strip() in advice


@pytest.mark.parametrize("function", [replayable, draws_in_a_timeout, collects_results, passes_a_value_to_a_thread])
def test_tasks_and_timeouts_without_steps_are_no_finding(function):
    assert reasons(function) == []
