"""Handlers whose jobs release 0.10.0 begins with inferred replay. The environment's STAGE says which code is deployed.

old       on release 0.10.0
same      on this release, unchanged apart from the deploy that some of them stand for
ported    on this release, after the upgrade step
"""

import asyncio
import os
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from uuid import UUID

import psycopg

from supervisor import Batch, Ended, Job, SyncJob, handler, signal, workflow

STAGE = os.environ["STAGE"]
IS_PORTED = STAGE == "ported"

background = set()


def record(job: Job, note: str, key: str = "") -> None:
    with psycopg.connect(os.environ["EFFECTS_DATABASE_URL"], autocommit=True) as conn:
        conn.execute("insert into public.call (kind, note, key) values (%s, %s, %s)", [job.kind, note, key])


def pay(job: Job, what: object) -> str:
    record(job, f"pay {what}", job.step_key())
    return str(what)


def decline(job: Job) -> None:
    record(job, "decline", job.step_key())
    raise LookupError("declined")


def fail_on_old_release(job: Job, note: str, key: str) -> None:
    record(job, note, key)
    if STAGE == "old":
        raise ConnectionError("the reply was lost")


@handler("refund")
def refund(job: Job, ended: Ended) -> None:
    record(job, "refund")


# ---- these continue


@handler("sequential", when_dead=refund)
async def sequential(job: Job) -> None:
    for what in ("a", {"amount": [1, None], "id": UUID(int=7)}, job.uuid(), await job.now()):
        await job.step("pay", pay, job, what)
    with suppress(LookupError):
        await job.step("decline", decline, job)
    await job.wait_for("go")
    await job.step("pay", pay, job, "last")


@handler("interrupted")
def interrupted(job: Job) -> None:
    job.step("pay", pay, job, "first")
    job.step("charge", lambda: fail_on_old_release(job, "charge", job.step_key()))


@handler("obsolete")
def obsolete(job: Job) -> None:
    if STAGE == "old":
        job.step("decline", decline, job)


@handler("tasks_without_steps")
async def tasks_without_steps(job: Job) -> None:
    await asyncio.gather(asyncio.sleep(0), asyncio.to_thread(int))
    with suppress(TimeoutError):
        async with asyncio.timeout(0.01):
            await asyncio.Event().wait()
    await job.step("pay", pay, job, "first")
    await job.wait_for("go")
    await job.step("pay", pay, job, "last")


@handler("key_alone")
def key_alone(job: Job) -> None:
    fail_on_old_release(job, "charge", job.step_key("charge"))


@handler("key_for_item")
async def key_for_item(job: Job) -> None:
    await asyncio.to_thread(lambda: fail_on_old_release(job, "charge", job.step_key("charge", item=7)))


# ---- these wait until they are ported


@handler("gathered", when_dead=refund)
async def gathered(job: Job) -> None:
    async def one(what: str) -> None:
        await job.step("pay", pay, job, what)
        await job.wait_for("go")
        await job.step("ship", pay, job, f"shipping of {what}")

    if IS_PORTED:
        await job.wait_all([job.spawn("one", one, what) for what in "ab"])
    else:
        await gather_and_report(job, [one(what) for what in "ab"])


async def gather_and_report(job: Job, coroutines) -> None:
    if any(await asyncio.gather(*coroutines, return_exceptions=True)):
        record(job, "reported a failure")


@handler("reordered", when_dead=refund)
async def reordered(job: Job) -> None:
    for what in "cab" if STAGE == "same" else "abc":
        await job.step("pay", pay, job, {"customer": what})
        await job.wait_for("go")


@handler("deadline", when_dead=refund)
async def deadline(job: Job) -> None:
    try:
        async with job.timeout(3600) if IS_PORTED else asyncio.timeout(3600):
            await job.wait_for("never")
    except TimeoutError:
        await job.step("pay", pay, job, "fine")


@handler("block", when_dead=refund)
async def block(job: Job) -> None:
    async def write(conn) -> None:
        await conn.execute("insert into public.call (kind, note, key) values ('block', 'row', '')")

    if IS_PORTED:
        await job.step_transaction("write", write)
    else:
        async with job.step_transaction("write") as conn:
            await write(conn)
    await job.wait_for("go")


@handler("removed", when_dead=refund)
async def removed(job: Job) -> None:
    if STAGE != "same":
        await job.step("pay", pay, job, "first")
    await job.wait_for("go")


@handler("clock", when_dead=refund, version=2 if IS_PORTED else None)
async def clock(job: Job) -> None:
    await job.step("stamp", stamp, job, time.time())
    await job.wait_for("go")


def stamp(job: Job, now: float) -> None:
    pay(job, "stamp")


@handler("detached", when_dead=refund)
async def detached(job: Job) -> None:
    async def later() -> None:
        await asyncio.sleep(0.05)
        await job.step("pay", pay, job, "first")
        await job.step("charge", lambda: fail_on_old_release(job, "charge", job.step_key()))

    if IS_PORTED:
        await job.spawn("later", later)
    else:
        background.add(task := asyncio.create_task(later()))
        if STAGE == "old":  # so that the error fails the attempt
            await task


# ---- only release 0.10.0 can finish these


@handler("pool", when_dead=refund)
def pool(job: Job) -> None:
    with ThreadPoolExecutor(1) as threads:
        list(threads.map(lambda what: job.step("pay", pay, job, what), "ab"))
    job.wait_for("go")


@handler("key_in_thread", when_dead=refund)
async def key_in_thread(job: Job) -> None:
    record(job, f"called on the {STAGE} code")
    key = await asyncio.to_thread(job.step_key, "charge")
    record(job, "charge", key)
    if job.attempt == 1:
        raise ConnectionError("the reply was lost")


# ---- workflows


def announce(job: Job) -> None:
    with psycopg.connect(os.environ["EFFECTS_DATABASE_URL"]) as conn:
        signal(conn, f"begun:{job.id}")


def order(job: SyncJob) -> None:
    if job.kind == "announcing":
        announce(job)
    job.step("pay", pay, job, "first")
    job.wait_for("go")
    job.step("pay", pay, job, "last")


def plain(job: Job) -> None:
    step = job.attempt
    record(job, "again")
    raise AssertionError(f"it would ignore the steps in attempt {step}")


def passes_job_on(job: SyncJob) -> None:
    {"order": order}["order"](job)


async def plain_async() -> None:
    raise AssertionError("it would ignore the steps")


@dataclass
class Nothing:
    pass


def plain_batch(batch: Batch[Nothing]) -> None:
    raise AssertionError("it would ignore the steps")


workflow("announcing")(order)
handler("strict", **{"replay": "strict"} if STAGE == "old" else {})(passes_job_on)
for kind, function, options in (("sync", plain, {}), ("async", plain_async, {}), ("batch", plain_batch, {"batch": 5})):
    if STAGE == "same":
        handler(f"rolled_back.{kind}", **options)(function)
    else:
        workflow(f"rolled_back.{kind}")(order)
