"""Handlers that receive messages and write streams, for tests with a service."""

import asyncio
import secrets
import time

from pydantic_ai import Agent
from pydantic_ai.models.function import FunctionModel

from supervisor import AsyncJob, Job, handler, workflow
from supervisor.pydantic_ai import JobDurability, run_agent

_ROUND = 40


def _note(conn, job_id: int, message: list[int]) -> None:
    conn.execute("insert into received (job, sender, number) values (%s, %s, %s)", [job_id, *message])


@handler("talk.race", max_crashes=1000)
async def race(job: Job, left: int) -> None:
    """Waits for two topics at once, and cancels the loser."""

    async def get(topic: str) -> list[int]:
        return await job.receive(topic)

    for _ in range(_ROUND):
        branches = [*(job.spawn("get", get, topic) for topic in "ab"), job.spawn("idle", job.sleep, "idle", 0.05)]
        first = await job.wait_first(branches)
        for branch in branches:
            branch.cancel()
        if message := await first:
            await job.step_transaction("note", _note, job.id, message)
            left -= 1
        if not left:
            return
    job.restart(left=left)


@handler("talk.plain", max_crashes=1000)
def plain(job: Job, left: int) -> None:
    for _ in range(min(_ROUND, left)):
        job.step_transaction("note", _note, job.id, job.receive("a"))
    if left > _ROUND:
        job.restart(left=left - _ROUND)


async def _babble(messages, info):
    """A model that never gives the same answer twice."""
    for _ in range(20):
        await asyncio.sleep(0.005)
        yield f"{secrets.token_hex(3)} "


_babbler = Agent(FunctionModel(stream_function=_babble), name="babbler", capabilities=[JobDurability()])


@workflow("talk.model", max_crashes=100_000, result_for=3600)
async def model(job: AsyncJob) -> str:
    return "".join([(await run_agent(job, _babbler.run("Say something."), stream="main")).output for _ in range(2)])


@handler("talk.lines", max_crashes=100_000, result_for=3600)
def lines(job: Job) -> str:
    def write() -> str:
        out, words = job.stream(), [f"{secrets.token_hex(3)} " for _ in range(20)]
        for word in words:
            time.sleep(0.005)
            out.write(word)
        return "".join(words)

    return job.step("write", write) + job.step("write", write)


@handler("talk.clock")
async def clock(job: Job) -> None:
    """Writes the time after each pause, in a step that never ends."""

    async def write(pauses: list[float]) -> None:
        for pause in pauses:
            await asyncio.sleep(pause)
            job.stream().write(time.time())
        await asyncio.Event().wait()

    await job.step("write", write, await job.receive("pauses"))
