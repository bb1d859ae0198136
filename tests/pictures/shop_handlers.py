"""The jobs of a shop whose payment provider is unavailable, and whose invoices lack a tax rate."""

import asyncio
from datetime import timedelta

from supervisor import Job, handler


@handler("payment.capture", queue="payments", needs="stripe")
async def capture(order_id: int) -> None:
    raise ConnectionError("the payment provider does not answer")


@handler("invoice.render", queue="invoices", max_attempts=1)
async def render(order_id: int, country: str) -> None:
    raise LookupError(f"no VAT rate for the country {country}")


@handler("email.receipt", queue="mail")
async def receipt(order_id: int) -> None: ...


@handler("catalog.import", queue="catalog")
async def import_catalog(supplier: str) -> None:
    await asyncio.Event().wait()


@handler("image.resize", queue="media")
async def resize(n: int) -> None:
    await asyncio.sleep(4)


async def _answer(seconds: float, value: object) -> object:
    await asyncio.sleep(seconds)
    return value


@handler("order.fulfil", queue="orders")
async def fulfil(job: Job, order_id: int) -> None:
    await job.step("reserve stock", _answer, 0.2, {"warehouse": "Leipzig", "items": 3})
    await job.step("charge", _answer, 0.8, "payment-81")
    await job.gather("send receipt", [receipt.new_job(order_id)])
    await job.step("print label", _answer, 0.4, {"carrier": "DHL", "parcel": "PX-17"})
    await job.wait_for(f"packed:{order_id}", timeout=timedelta(days=3))
