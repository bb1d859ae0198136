"""Async jobs with synchronous steps, hooks and tools. A blocking call ends when the file RELEASE exists."""

import asyncio
import os
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from supervisor import AsyncJob, Job, handler, on_error, on_worker_start, workflow
from tests.support.handlers import record


def block(job: Job) -> None:
    record(job, "blocked")
    while not os.path.exists(os.environ["RELEASE"]):
        time.sleep(0.2)


@on_worker_start
async def set_executor() -> None:
    if "OWN_EXECUTOR" in os.environ:
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(2))


@on_error
def report(job: Job, error: BaseException) -> None:
    record(job, "reported")


@workflow("b.block")
async def blocking(job: AsyncJob, branches: int = 1) -> None:
    async def branch(number: int) -> None:
        await job.step("block", block, job, item=number)

    await job.wait_all([job.spawn("branch", branch, number, item=number) for number in range(branches)])


@workflow("b.quick", kill_after=1)
async def quick(job: AsyncJob, step_timeout: float | None = None) -> None:
    await job.step("quick", record, job, "quick", timeout=step_timeout)


@handler("b.handler", kill_after=1)
async def with_step(job: Job) -> None:
    await job.step("quick", partial(record, job, "quick"))


@handler("b.fail", max_attempts=1)
async def fail() -> None:
    raise ValueError("for the error hook")


if "WITH_AGENT" in os.environ:
    from pydantic_ai import Agent, RunContext
    from pydantic_ai.models.test import TestModel

    from supervisor.pydantic_ai import JobDurability, run_agent

    agent = Agent(TestModel(), name="blocking", capabilities=[JobDurability()])

    @agent.tool
    def call_provider(context: RunContext[Job]) -> None:
        block(context.deps)

    @workflow("b.agent")
    async def ask(job: AsyncJob) -> None:
        await run_agent(job, agent.run("call", deps=job))
