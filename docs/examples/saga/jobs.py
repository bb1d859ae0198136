"""The order workflow and its compensations."""

from datetime import timedelta

from supervisor import AsyncJob, Job, Reject, workflow
from supervisor.sqlalchemy import job_session

import bank
from models import Order, Product
from steps import Reservation, charge, render, reserve, screen, ship


async def release(job: Job, reservation: Reservation | None, order_id: int) -> None:
    async with job_session(job) as session:
        (await session.get_one(Order, order_id)).status = "cancelled"
        if reservation is not None:  # None means that the step did not finish, so its writes were rolled back
            product = await session.get_one(Product, reservation.product, with_for_update=True)
            product.stock += reservation.count


def refund(job: Job, payment: bank.Payment | None, order_id: int) -> None:
    # If the step did not finish, the customer may still have been charged, so ask the bank.
    amount = payment.amount if payment else sum(bank.amounts(order_id))
    if amount:
        bank.book(bank.Payment(order_id, -amount), idempotency_key=job.step_key())


@workflow("order.fulfil", version=2, compensate={"reserve": release, "charge": refund})
async def fulfil(job: AsyncJob, order_id: int) -> None:
    reservation = await job.step("reserve", reserve, job, order_id)
    if job.version >= 2:  # orders that started under version 1 skip this step
        await job.step("screen", screen, reservation)
    await job.step("charge", charge, job, order_id, reservation.total, attempts=3)

    if not await job.wait_for(f"approval:{order_id}", timeout=timedelta(days=3)):
        raise Reject("not approved")

    async def document(name: str) -> str:
        return await job.step("render", render, name, order_id, item=name)

    documents = await job.wait_all([job.spawn("document", document, name, item=name) for name in ("label", "invoice")])
    await job.step("ship", ship, job, order_id, documents)
