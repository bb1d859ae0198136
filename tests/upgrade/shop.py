"""An application for the rolling upgrade: a saga with children, a Django task and a Celery task for each order."""

import importlib
import os
import sys
from dataclasses import dataclass
from pathlib import Path

import django
import psycopg
from celery import Celery

from supervisor import AsyncJob, Job, Reject, SyncJob, signal, workflow
from supervisor.django import task
from tests.upgrade.ledger import CARD, Ledger, is_rejected, waits
from tests.upgrade.rounds import rounds

django.setup()

LEDGER, DEPLOY = Ledger(Path(os.environ["SHOP_LEDGER"])), int(os.environ["SHOP_DEPLOY"])
PATIENT = {"max_attempts": 100, "max_crashes": 100}
app = Celery("shop", broker_transport="supervisor.celery:Transport")


@dataclass
class Receipt:
    order: int
    what: str
    card: str


def call(job: Job, order: int, what: str, card: str) -> Receipt:
    LEDGER.call(order, what, job.step_key(), card, DEPLOY)
    return Receipt(order, what, card)


def refund(job: Job, charge: Receipt) -> None:
    call(job, charge.order, "refund", charge.card)


def unpack(job: Job, part: Receipt) -> None:
    call(job, part.order, f"unpack {part.what.split()[-1]}", part.card)


@workflow("shop.parcel", **PATIENT)
async def parcel(job: AsyncJob, order: int, number: int, card: str) -> Receipt:
    packed = await job.step("pack", call, job, order, f"pack {number}", card)
    await job.step("seal", call, job, order, f"seal {number}", card)
    return packed


@task(takes_context=True, **PATIENT)
def tell(context, order: int, what: str, card: str) -> dict:
    LEDGER.call(order, what, f"django {context.job.id}", card, DEPLOY)
    return {"order": order, "what": what, "card": card}


@app.task(name="shop.report", bind=True, acks_late=True, reject_on_worker_lost=True, ignore_result=True)
def report(self, order, card):
    LEDGER.call(order, "celery", self.request.id, card, DEPLOY)


@workflow("shop.order", compensate={"charge": refund, "parts": unpack}, **PATIENT)
def fulfil(job: SyncJob, order: int, card: str) -> None:
    charge = job.step("charge", call, job, order, "charge", card)
    job.gather(
        "parts", [*(parcel.new_job(order, number, card) for number in (0, 1)), tell.new_job(order, "label", card)]
    )
    approved_card = job.wait_for(f"approved:{order}") if waits(order) else charge.card
    if is_rejected(order):
        raise Reject("out of stock")
    job.step("ship", call, job, order, "ship", approved_card)


importlib.import_module("supervisor.django.handlers")


def produce() -> None:
    """Approve the orders of the last deploy. Then, without an argument, place orders until the standard input ends."""
    with psycopg.connect(os.environ["SUPERVISOR_DATABASE_URL"], autocommit=True) as conn:
        earlier = LEDGER.orders()
        for order in filter(waits, earlier):
            if order // 10_000 == earlier[-1] // 10_000:
                signal(conn, f"approved:{order}", CARD)
        for number in () if sys.argv[1:] else rounds(0, 0):
            LEDGER.add_order(order := DEPLOY * 10_000 + number)
            fulfil.enqueue(conn, order, CARD)
            tell.enqueue(order, "django", CARD)
            report.delay(order, CARD)
