"""Workflows for test_workflow_service.py."""

import asyncio

from supervisor import AsyncJob, Ended, Job, handler, on_worker_start, workflow


@on_worker_start
async def bank() -> str:
    return "the bank"


async def charge(order_id: int) -> str:
    return f"payment-{order_id}"


async def ship() -> str:
    await asyncio.Event().wait()


async def refund(job: Job, payment: str, client: str = bank.provided) -> None:
    async with job.transaction() as conn:
        await conn.execute("insert into written values (%s)", [f"{client} refunds {payment}"])


async def recall(parcel: str) -> None: ...


@workflow("w.kept")
async def kept(job: AsyncJob, order_id: int) -> None:
    await job.step("charge", charge, order_id)


@workflow("w.private", keep_payload=False)
async def private(job: AsyncJob, order_id: int) -> None:
    await job.step("charge", charge, order_id)


@handler("w.usual")
async def usual(job: Job, order_id: int) -> None:
    await job.step("charge", charge, order_id)


@workflow("w.saga", compensate={"charge": refund, "ship": recall})
async def saga(job: AsyncJob, order_id: int) -> None:
    await job.step("charge", charge, order_id)
    await job.step("ship", ship)


@handler("w.undo")
async def undo(ended: Ended) -> None: ...


@handler("w.late", when_dead=undo, tags=["late"])
async def late(job: Job, order_id: int) -> None:
    async with job.transaction() as conn:
        await conn.execute("insert into written values ('late')")
    await job.step("charge", charge, order_id)
