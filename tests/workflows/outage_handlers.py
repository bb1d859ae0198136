"""Jobs with steps that need a bank. It is away while the file that BANK_AWAY names exists."""

import asyncio
import os
from pathlib import Path

from supervisor import Backoff, Job, Unavailable, handler

REFUSED = 1_000_000


def charge(number: int) -> int:
    if number == REFUSED or Path(os.environ["BANK_AWAY"]).exists():
        raise ConnectionError("refused")
    return number


def ship() -> None: ...


@handler("outage.order", needs="bank", max_attempts=2, backoff=Backoff(0.05, 0.05))
async def order(job: Job, number: int, signal: str) -> None:
    await job.step(f"charge:{number}", charge, number)
    await job.wait_for(signal)
    await job.step("ship", ship)


@handler("outage.group", max_attempts=1)
async def in_a_branch(job: Job, number: int, signal: str) -> None:
    async def pay() -> None:
        try:
            await job.step("charge", charge, number)
        except ConnectionError as error:
            raise Unavailable("bank") from error

    await job.wait_all([job.spawn("pay", pay)])
    await job.wait_for(signal)


@handler("outage.between", needs="bank", max_attempts=1)
async def between_steps(job: Job, number: int, signal: str) -> None:
    charge(number)
    await job.wait_for(signal)


@handler("outage.long", needs="bank", max_attempts=1)
async def long(job: Job, number: int, signal: str) -> None:
    await job.step("charge", charge, number)
    await asyncio.Event().wait()
