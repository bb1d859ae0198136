"""Kinds that say what their run has cost, and end in every way."""

from supervisor import Job, handler
from tests.support.blocks import EMPTY_WRITE


@handler("c.done", rate_cost=1)
async def done(job: Job, cost: int) -> None:
    job.spent(1)
    job.spent(cost)


@handler("c.done_sync")
def done_sync(job: Job, cost: int) -> None:
    job.spent(cost)


@handler("c.result", result_for=3600)
async def result(job: Job, cost: int) -> int:
    job.spent(cost)
    return cost


@handler("c.fail", max_attempts=1)
async def fail(job: Job, cost: int) -> None:
    job.spent(cost)
    raise RuntimeError("the tokens are gone all the same")


@handler("c.transaction")
async def transaction(job: Job, cost: int) -> None:
    async with job.transaction() as conn:
        await conn.execute(EMPTY_WRITE)
        job.spent(cost)


@handler("c.transaction_sync")
def transaction_sync(job: Job, cost: int) -> None:
    with job.transaction() as conn:
        conn.execute(EMPTY_WRITE)
        job.spent(cost)
