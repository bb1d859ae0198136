"""An application for the rolling upgrade: a saga with children, a Django task and a Celery task for each order.

It also has a schedule. It uses no new feature, but everything for which this tree stores more than the last release:
models with unset fields, the progress of steps, tags, and a fair key that child jobs inherit.
"""

import importlib
import itertools
import os
import sys
from datetime import datetime
from pathlib import Path

import django
import psycopg
from celery import Celery
from pydantic import BaseModel

from supervisor import AsyncJob, Cron, Job, Reject, SyncJob, handler, signal, workflow
from supervisor.django import task
from tests.upgrade.ledger import CARD, TICK, Ledger, child_waits, is_rejected, waits
from tests.upgrade.rounds import rounds

django.setup()

LEDGER, DEPLOY = Ledger(Path(os.environ["SHOP_LEDGER"])), int(os.environ["SHOP_DEPLOY"])
PATIENT = {"max_attempts": 100, "max_crashes": 100}
HAS_BACKLOG = "select count(*) > 20 from supervisor.job where lease is null and run_at <= now()"
app = Celery("shop", broker_transport="supervisor.celery:Transport")


class Payment(BaseModel):
    card: str
    coupon: str | None = None


class Receipt(BaseModel):
    order: int
    what: str
    payment: Payment


def call(job: Job, order: int, what: str, payment: Payment) -> Receipt:
    job.progress(0.5, what)
    LEDGER.call(order, what, job.step_key(), payment.card, DEPLOY)
    return Receipt(order=order, what=what, payment=payment)


def refund(job: Job, charge: Receipt) -> None:
    call(job, charge.order, "refund", charge.payment)


def unpack(job: Job, part: Receipt) -> None:
    call(job, part.order, f"unpack {part.what.split()[-1]}", part.payment)


@workflow("shop.parcel", **PATIENT)
async def parcel(job: AsyncJob, order: int, number: int, payment: Payment) -> Receipt:
    packed = await job.step("pack", call, job, order, f"pack {number}", payment)
    if number == 0 and child_waits(order):
        await job.wait_for(f"approved:{order}")
    await job.step("seal", call, job, order, f"seal {number}", payment)
    return packed


@task(takes_context=True, **PATIENT)
def tell(context, order: int, what: str, card: str) -> dict:
    LEDGER.call(order, what, f"django {context.job.id}", card, DEPLOY)
    return {"order": order, "what": what, "payment": {"card": card}}


@app.task(name="shop.report", bind=True, acks_late=True, reject_on_worker_lost=True, ignore_result=True)
def report(self, order, card):
    LEDGER.call(order, "celery", self.request.id, card, DEPLOY)


@workflow("shop.order", compensate={"charge": refund, "parts": unpack}, fair_key="shop", tags=["shop"], **PATIENT)
def fulfil(job: SyncJob, order: int, payment: Payment) -> None:
    charge = job.step("charge", call, job, order, "charge", payment)
    parcels = [parcel.new_job(order, number, payment) for number in (0, 1)]
    job.gather("parts", [*parcels, tell.new_job(order, "label", payment.card)])
    approved = Payment(**job.wait_for(f"approved:{order}")) if waits(order) else charge.payment
    if is_rejected(order):
        raise Reject("out of stock")
    job.step("ship", call, job, order, "ship", approved)


@handler("shop.tick", cron=Cron("* * * * * *", missed=1000), **PATIENT)
def tick(job: Job) -> None:
    LEDGER.call(int(datetime.fromisoformat(job.headers["tick"]).timestamp()), TICK, job.step_key(TICK), CARD, DEPLOY)


importlib.import_module("supervisor.django.handlers")


def produce() -> None:
    """Approve the orders of the last deploy. Then, without an argument, place orders until the standard input ends."""
    with psycopg.connect(os.environ["SUPERVISOR_DATABASE_URL"], autocommit=True) as conn:
        earlier = LEDGER.orders()
        for order in filter(waits, earlier):
            if order // 10_000 == earlier[-1] // 10_000:
                signal(conn, f"approved:{order}", Payment(card=CARD))
        orders = itertools.count(DEPLOY * 10_000 + 1)
        for _ in () if sys.argv[1:] else rounds(0, 0):
            if conn.execute(HAS_BACKLOG).fetchone()[0]:  # on a busy machine it would grow without end
                continue
            LEDGER.add_order(order := next(orders))
            fulfil.enqueue(conn, order, Payment(card=CARD))
            tell.enqueue(order, "django", CARD)
            report.delay(order, CARD)
