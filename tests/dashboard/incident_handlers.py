"""The jobs of a shop in an incident."""

import asyncio
import threading

from supervisor import Job, handler


@handler("image.resize", queue="media")
async def resize(n: int) -> None:
    await asyncio.sleep(1)


@handler("report.export", queue="reports")
def export(hang: bool = False) -> None:
    upload_finished = threading.Event()
    if hang:
        upload_finished.wait()


@handler("invoice.render", queue="invoices", max_attempts=1)
async def render(country: str) -> None:
    raise LookupError(f"no VAT rate for the country {country}")


@handler("email.receipt", queue="mail", max_attempts=1)
async def receipt(to: str) -> None:
    raise ValueError("the mail server has refused the sender")


async def call_provider(job: Job) -> str:
    return job.step_key()


async def ship(job: Job, address: str) -> str:
    if not address:
        raise ValueError("the address is empty")
    return job.step_key()


@handler("order.fulfil", queue="orders", max_attempts=1)
async def fulfil(job: Job, order_id: int, address: str) -> None:
    await job.step("reserve", call_provider, job)
    await job.step("charge", call_provider, job)
    try:
        await job.step("ship", ship, job, address)
    except ValueError:
        await job.step("notify support", lambda: "ticket-81")
        raise
    await job.wait_for(f"delivered:{order_id}")
