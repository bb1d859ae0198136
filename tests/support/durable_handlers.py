"""Durable handlers. What each step did is written to the table `effects` by a connection of its own (handlers.record),
so it shows how often a step has run, whatever became of the run."""

import asyncio
import os
import signal
import time
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Any

import psycopg
from pydantic import BaseModel

from supervisor import Cancel, Found, InDoubt, Job, handler
from supervisor.errors import JobsFailed, SignalTimeout
from tests.support.handlers import record


class Payment(BaseModel):
    amount: Decimal
    on: date


@dataclass
class Parcel:
    number: int
    sent_at: datetime


def charge(job: Job, amount: str) -> Payment:
    record(job, "charge")
    return Payment(amount=Decimal(amount), on=date(2026, 2, 3))


async def ship(job: Job, number: int) -> Parcel:
    record(job, f"ship {number}")
    return Parcel(number, datetime(2026, 2, 3, 4, 5, tzinfo=UTC))


@handler("d.order", result_for=600)
async def order(job: Job, die_after: str = "") -> list[str]:
    """Steps, a transaction, a sleep. The process dies once after the step *die_after*."""
    payment = await job.step("charge", charge, job, "12.50")
    assert payment == Payment(amount=Decimal("12.50"), on=date(2026, 2, 3)), payment
    _die_once(job, die_after, "charge")

    async def reserve(conn: psycopg.AsyncConnection[Any]) -> None:
        await conn.execute("insert into stock (job_id) values (%s)", [job.id])

    await job.step_transaction("reserve", reserve)
    _die_once(job, die_after, "reserve")
    parcels = [await job.step("ship", ship, job, number) for number in range(3)]
    assert [parcel.number for parcel in parcels] == [0, 1, 2]
    assert parcels[0].sent_at.year == 2026
    _die_once(job, die_after, "ship")
    await job.sleep("cool", 0.2)
    record(job, "end")
    return [str(payment.amount), *(str(parcel.number) for parcel in parcels)]


@handler("d.order_sync", result_for=600)
def order_sync(job: Job, die_after: str = "") -> list[str]:
    """The same in a thread."""
    payment = job.step("charge", charge, job, "12.50")
    assert payment == Payment(amount=Decimal("12.50"), on=date(2026, 2, 3)), payment
    _die_once(job, die_after, "charge")

    def reserve(conn: psycopg.Connection[Any]) -> None:
        conn.execute("insert into stock (job_id) values (%s)", [job.id])

    job.step_transaction("reserve", reserve)
    _die_once(job, die_after, "reserve")
    parcels = [job.step("ship", ship, job, number) for number in range(3)]
    _die_once(job, die_after, "ship")
    job.sleep("cool", 0.2)
    record(job, "end")
    return [str(payment.amount), *(str(parcel.number) for parcel in parcels)]


def _die_once(job: Job, wanted: str, here: str) -> None:
    """Kill this process, in the first run that comes here."""
    if wanted == here and job.token == 1:
        record(job, "died")
        os.kill(os.getpid(), signal.SIGKILL)
        time.sleep(10)


@handler("d.approval", result_for=600)
async def approval(job: Job, name: str, timeout: float | None = None) -> object:
    record(job, "start")
    try:
        return await job.wait_for(name, timeout=timeout)
    except SignalTimeout:
        return "too late"


@handler("d.impatient")
async def impatient(job: Job, name: str) -> None:
    await job.wait_for(name, timeout=0.1)


@handler("d.child")
async def child(job: Job, number: int, fail: bool = False) -> Payment:
    record(job, f"child {number}")
    if fail:
        raise ValueError(f"child {number} fails")
    return Payment(amount=Decimal(number), on=date(2026, 1, 1))


@handler("d.parent", result_for=600)
async def parent(job: Job, count: int, failing: int = -1, catch: bool = False) -> str:
    jobs = [child.at(max_attempts=1).new_job(number=one, fail=one == failing) for one in range(count)]
    try:
        payments = await job.gather("children", jobs)
    except JobsFailed as error:
        if catch:
            return f"{len(error.failed)} of {error.total}"
        raise
    return str(sum(payment.amount for payment in payments))


@handler("d.slow_child")
async def slow_child(job: Job) -> None:
    record(job, "start")
    await asyncio.sleep(60)


@handler("d.slow_parent")
async def slow_parent(job: Job) -> None:
    await job.gather("children", [slow_child.new_job(), slow_child.at(in_=timedelta(days=1)).new_job()])


# -- a bank that is asked by its keys --------------------------------------------------------------


def _bank() -> psycopg.Connection[tuple[object, ...]]:
    return psycopg.connect(os.environ["EFFECTS_DATABASE_URL"], autocommit=True)


def pay(job: Job, mode: str) -> int | None:
    with _bank() as bank:
        if mode != "unpaid" or job.token > 1:
            bank.execute("insert into charge (key, job_id) values (%s, %s)", [job.step_key("pay"), job.id])
    if job.token == 1:
        os.kill(os.getpid(), signal.SIGKILL)
        time.sleep(10)
    return None if mode == "none" else job.id


def find_payment(job: Job, mode: str) -> int | Found[None] | None:
    record(job, "asked")
    if mode == "doubt":
        raise InDoubt("the bank does not answer for this key")
    with _bank() as bank:
        [(count,)] = bank.execute("select count(*) from charge where key = %s", [job.step_key("pay")]).fetchall()
    if not count:
        return None
    return Found(None) if mode == "none" else job.id


@handler("d.pay", result_for=600)
async def pay_once(job: Job, mode: str) -> int | None:
    return await job.step("pay", pay, job, mode, find=find_payment, find_after=0.1)


# -- failures ------------------------------------------------------------------------------------------


def fails(job: Job, times: int) -> str:
    record(job, "try")
    with _bank() as conn:
        [(count,)] = conn.execute(
            "select count(*) from effects where job_id = %s and note = 'try'", [job.id]
        ).fetchall()
    assert isinstance(count, int)
    if count <= times:
        raise ValueError(f"try {count}")
    return f"after {count}"


@handler("d.retries", result_for=600, backoff=lambda _: 0)
async def retries(job: Job, times: int, attempts: int) -> str:
    return await job.step("fails", fails, job, times, attempts=attempts, backoff=lambda _: 0.01)


@handler("d.progress", max_attempts=2, backoff=lambda _: 0)
async def progress(job: Job, steps: int) -> None:
    """Fails once after each step: many failures, but never two without progress."""
    ran = []

    async def one(number: int) -> None:
        ran.append(number)
        record(job, f"step {number}")

    for number in range(steps):
        await job.step("one", one, number)
        if ran:
            raise ValueError(f"failed after step {number}")


@handler("d.refused")
async def refused(job: Job) -> None:
    """Its transactions are undone: by an error, by the database at the commit, by a decision."""

    async def write(conn: psycopg.AsyncConnection[Any], deferred: bool) -> None:
        await conn.execute("create temp table once (id int unique deferrable initially deferred)")
        await conn.execute("insert into once values (1), (1)")
        if not deferred:
            raise ValueError("not now")

    for deferred in (False, True):
        try:
            await job.step_transaction("refused", write, deferred)
        except ValueError, psycopg.errors.UniqueViolation:
            record(job, "refused")

    async def cancel(_: psycopg.AsyncConnection[Any]) -> None:
        raise Cancel("enough")

    await job.step_transaction("cancelled", cancel)


@handler("d.misused")
async def misused(job: Job, how: str) -> None:
    match how:
        case "nested":

            async def outer() -> None:
                await job.step("inner", record, job, "inner")

            await job.step("outer", outer)
        case "value":
            await job.step("value", object)
        case "name":
            await job.step("", record, job, "x")
        case "type":
            number = await job.step("type", _wrong_later, job)
            assert isinstance(number, int)
            raise ValueError("again")


def _wrong_later(job: Job) -> int:
    return 7


@handler("d.beside", result_for=600)
async def beside(job: Job, name: str) -> str:
    """A chain of steps beside a wait."""

    async def chain() -> int:
        for number in range(5):
            await job.step("chain", _slow, job, number)
        return 5

    count, value = await job.wait_all([job.spawn("chain", chain), job.spawn("signal", job.wait_for, name)])
    return f"{count} {value}"


async def _slow(job: Job, number: int) -> None:
    record(job, f"chain {number}")
    await asyncio.sleep(0.02)
