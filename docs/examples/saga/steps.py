"""The steps of the order workflow, which do all of its I/O."""

from dataclasses import dataclass

from supervisor import Job, Reject
from supervisor.sqlalchemy import job_session

import bank
from models import Order, Product


@dataclass(frozen=True)
class Reservation:
    product: str
    count: int
    total: int


async def reserve(job: Job, order_id: int) -> Reservation:
    async with job_session(job) as session:  # commits with the step, so the stock is reduced exactly once
        order = await session.get_one(Order, order_id)
        product = await session.get_one(Product, order.product, with_for_update=True)
        if product.stock < order.count:
            raise Reject("out of stock")  # ends the workflow without a retry or an alert
        product.stock -= order.count
        order.status = "reserved"
        return Reservation(order.product, order.count, order.count * product.price)


async def screen(reservation: Reservation) -> None:
    if reservation.count > 50:
        raise Reject("looks like fraud")


def charge(job: Job, order_id: int, total: int) -> bank.Payment:
    return bank.book(bank.Payment(order_id, total), idempotency_key=job.step_key())


async def render(document: str, order_id: int) -> str:
    return f"{document}-{order_id}.pdf"


async def ship(job: Job, order_id: int, documents: list[str]) -> None:
    async with job_session(job) as session:
        order = await session.get_one(Order, order_id)
        order.status, order.documents = "shipped", " ".join(documents)
