"""Sagas that charge a slow bank. The bank completes a request after its delay, even if the caller has gone by then."""

import asyncio
import os
import time

import psycopg

from supervisor import AsyncJob, ChildJob, Job, SyncJob, handler, workflow

MAX_DELAY_S = 2.0
TABLES = """
create table charge (key text primary key, order_id int, lands_at timestamptz, refunds text[] default '{}');
create table undone (id serial, order_id int, what text)
"""
_OPTIONS = {"max_crashes": 100}
if "TEST_COMPENSATE_AFTER" in os.environ:
    _OPTIONS["compensate_after"] = float(os.environ["TEST_COMPENSATE_AFTER"])


def _execute(statement: str, *values: object) -> None:
    with psycopg.connect(os.environ["SUPERVISOR_DATABASE_URL"], autocommit=True) as conn:
        conn.execute(statement, values)


def _request(order: int, key: str, delay_s: float) -> None:
    _execute(
        "insert into charge values (%s, %s, clock_timestamp() + make_interval(secs => %s)) on conflict do nothing",
        *(key, order, delay_s),
    )


def charge(job: Job, order: int, delay_s: float) -> str:
    _request(order, key := job.step_key("charge"), delay_s)
    for _ in range(20):
        time.sleep(delay_s / 20)
        job.raise_if_cancelled()
    return key


async def charge_async(job: Job, order: int, delay_s: float) -> str:
    _request(order, key := job.step_key("charge"), delay_s)
    await asyncio.sleep(delay_s)
    return key


def reserve() -> None:
    """Only its compensation matters."""


def release(box: str | None, order: int) -> None:
    _execute("insert into undone (order_id, what) values (%s, 'release')", order)


def refund(job: Job, payment: str | None, order: int, child: ChildJob | None) -> None:
    _execute("insert into undone (order_id, what) values (%s, %s)", order, "refund" if payment else "look up")
    _execute(
        "update charge set refunds = array_remove(refunds, %s) || %s::text"
        " where order_id = %s and lands_at <= clock_timestamp()",
        *(job.step_key(), job.step_key(), order),
    )


pay = handler("slow_bank.pay", max_crashes=100)(charge)
pay_async = handler("slow_bank.pay_async", max_crashes=100)(charge_async)


@workflow("slow_bank.sync", compensate={"reserve": release, "charge": refund, "pay": refund}, **_OPTIONS)
def sync_order(job: SyncJob, order: int, delay_s: float, way: str) -> None:
    job.step("reserve", reserve)
    if way == "child":
        job.gather("pay", [pay.new_job(order, delay_s)])
    elif way == "saga":
        job.gather("pay", [async_payment.new_job(order, delay_s)])
    elif way in ("nested", "deep"):
        job.gather("sagas", [(async_payment if way == "nested" else checkout).new_job(order, delay_s)])
    else:
        job.step("charge", charge, job, order, delay_s, timeout=delay_s / 2 if way == "timeout" else None)
    job.wait_for("never")


@workflow("slow_bank.async", compensate={"reserve": release, "charge": refund, "pay": refund}, **_OPTIONS)
async def async_order(job: AsyncJob, order: int, delay_s: float, way: str) -> None:
    await job.step("reserve", reserve)
    if way == "child":
        await job.gather("pay", [pay_async.new_job(order, delay_s)])
    elif way == "saga":
        await job.gather("pay", [async_payment.new_job(order, delay_s)])
    elif way in ("nested", "deep"):
        await job.gather("sagas", [(async_payment if way == "nested" else checkout).new_job(order, delay_s)])
    else:
        await job.step("charge", charge_async, job, order, delay_s, timeout=delay_s / 2 if way == "timeout" else None)
    await job.wait_for("never")


@workflow("slow_bank.payment", compensate={"charge": refund}, **_OPTIONS)
async def async_payment(job: AsyncJob, order: int, delay_s: float) -> str:
    return await job.step("charge", charge_async, job, order, delay_s)


@workflow("slow_bank.checkout", compensate={}, **_OPTIONS)
def checkout(job: SyncJob, order: int, delay_s: float) -> None:
    job.gather("sagas", [async_payment.new_job(order, delay_s)])
