"""Handlers that receive messages, for tests with a service."""

import asyncio

from supervisor import Job, handler

_ROUND = 40
_NOTE = "insert into received (job, sender, number) values (%s, %s, %s)"


@handler("talk.race", max_crashes=1000)
async def race(job: Job, left: int) -> None:
    """Waits for two topics at once, and cancels the loser."""

    async def get(topic: str) -> list[int]:
        return await job.receive(topic)

    for _ in range(_ROUND):
        tasks = [asyncio.create_task(get(topic)) for topic in "ab"]
        done, pending = await asyncio.wait(tasks, timeout=0.05, return_when=asyncio.FIRST_COMPLETED)
        for task in pending:
            task.cancel()
        for task in [one for one in tasks if one in done]:
            async with job.step_transaction("note") as conn:
                await conn.execute(_NOTE, [job.id, *task.result()])
            left -= 1
        if not left:
            return
    job.restart(left=left)


@handler("talk.plain", max_crashes=1000)
def plain(job: Job, left: int) -> None:
    for _ in range(min(_ROUND, left)):
        message = job.receive("a")
        with job.step_transaction("note") as conn:
            conn.execute(_NOTE, [job.id, *message])
    if left > _ROUND:
        job.restart(left=left - _ROUND)
