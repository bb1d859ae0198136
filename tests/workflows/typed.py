"""What mypy and pyright know of workflows. It never runs. Each `type: ignore` is an error that both must report."""

# mypy: disable-error-code="ignore-without-code"
# ruff: noqa: PGH003

from datetime import datetime
from functools import partial
from typing import Any, assert_type

from psycopg import AsyncConnection, Connection
from sqlalchemy.ext.asyncio import AsyncSession

from supervisor import AsyncJob, Handler, Job, JobBranch, NewJob, SyncJob, handler, result_of, workflow
from supervisor.errors import ChildJobFailed


async def charge(order_id: int, currency: str = "EUR") -> str:
    return f"{order_id} {currency}"


def count(name: str) -> int:
    return len(name)


async def with_key(job: Job) -> str:
    return job.step_key()


async def book(conn: AsyncConnection, order_id: int) -> int:
    return order_id


def book_sync(conn: Connection[dict[str, Any]], order_id: int) -> float:
    return order_id


async def book_orm(session: AsyncSession, order_id: int) -> None: ...


@handler("typed.label")
async def label(parcel: str) -> bytes:
    return parcel.encode()


@handler("typed.weigh")
def weigh(job: Job, parcel: str) -> float:
    return len(parcel)


@handler("typed.describe")
async def describe(parcel: str) -> dict[str, Any]:
    return {"parcel": parcel}


@handler("typed.anything")
async def anything(job: Job, given: dict[str, Any]) -> None: ...


@handler("typed.notify")
async def notify(parcel: str) -> None: ...


@workflow("typed.async", compensate={"charge": count}, queue="orders", finish_within=60)
async def fulfil(job: AsyncJob, order_id: int) -> None:
    assert_type(await job.step("a", charge, order_id, attempts=3), str)
    assert_type(await job.step("a", charge, order_id, "USD", item=order_id), str)
    assert_type(await job.step("a", partial(charge, order_id, currency="USD")), str)
    assert_type(await job.step("a", count, "x"), int)
    assert_type(await job.step("a", with_key, job), str)
    await job.step("a", print, "any", 1)
    assert_type(await job.step_transaction("a", book, order_id), int)
    assert_type(await job.step_transaction("a", book_sync, order_id), float)
    assert_type(await job.now(), datetime)
    assert_type(await job.wait_for("a"), Any)
    assert_type(await job.wait_for("a", 60, type=datetime), datetime)
    assert_type((await job.wait_for_first(["a"], type=list[int])).value, list[int])
    assert_type(await job.receive("a", type=int | None), int | None)
    assert_type(await job.receive_until("a", len, type=str), list[str])
    assert_type(await job.gather("a", [label.new_job(one) for one in "ab"]), list[bytes])
    assert_type(await job.gather("a", [weigh.at(queue="q").new_job("a")]), list[float])
    assert_type(await job.gather("a", [describe.new_job("a")]), list[dict[str, Any]])
    assert_type(await job.gather("a", [label.new_job("a")], return_exceptions=True), list[bytes | ChildJobFailed])
    await job.gather("a", [NewJob("any.kind"), notify.new_job("a")])
    branches = [job.spawn("a", charge, one, limit=2) for one in range(3)]
    assert_type(await branches[0], str)
    assert_type(await job.wait_all(branches), list[str])
    assert_type(await job.wait_all(branches, return_exceptions=True), list[str | BaseException])
    assert_type(await (await job.wait_first(branches)), str)
    job.spawn("a", job.wait_for, "signal")
    job.spawn("a", job.sleep, "pause", 60)
    job.spawn("a", lambda: job.step("a", charge, order_id))

    await job.step("a", charge, "seven")  # type: ignore
    await job.step("a", charge)  # type: ignore
    await job.step("a", charge, order_id=7)  # type: ignore
    await job.step("a", count, "x", "y")  # type: ignore
    await job.step_transaction("a", book, "seven")  # type: ignore
    await job.step_transaction("a", book_orm, order_id)  # type: ignore
    job.spawn("a", charge, "seven")  # type: ignore
    job.step("a", charge, order_id)  # type: ignore
    job.step("a", count, "x")  # type: ignore
    job.step_transaction("a", book, order_id)  # type: ignore
    job.sleep("a", 1)  # type: ignore
    job.wait_for("a")  # type: ignore
    job.wait_all(branches)  # type: ignore
    job.gather("a", [])  # type: ignore
    job.now().isoformat()  # type: ignore


@workflow("typed.sync")
def fulfil_sync(job: SyncJob, order_id: int) -> int:
    assert_type(job.step("a", count, "x"), int)
    assert_type(job.step("a", charge, order_id), str)
    assert_type(job.step_transaction("a", book_sync, order_id), float)
    assert_type(job.now(), datetime)
    assert_type(job.wait_for("a", type=datetime), datetime)
    assert_type(job.receive("a"), Any)
    assert_type(job.wait_for_first(["a"]).value, Any)
    assert_type(job.gather("a", [label.new_job("a")]), list[bytes])
    assert_type(job.gather("a", [label.new_job("a")], return_exceptions=True), list[bytes | ChildJobFailed])
    branches = [job.spawn("a", count, one) for one in "ab"]
    assert_type(job.wait_all(branches), list[int])
    assert_type(job.wait_first(branches).result(), int)

    job.step("a", count, 7)  # type: ignore
    job.step("a", count)  # type: ignore
    job.step_transaction("a", book_sync)  # type: ignore
    job.spawn("a", count, 7)  # type: ignore
    return order_id


@handler("typed.handler")
async def with_steps(job: Job, order_id: int) -> None:
    assert_type(await job.step("a", charge, order_id, attempts=3), str)
    await job.step("a", lambda: charge(order_id=order_id))
    await job.step("a", count, "x")
    await job.step("a", print, "any", 1)
    await job.step_transaction("a", book, order_id)
    branch: JobBranch = job.spawn("a", job.step, "a", charge, order_id)
    await branch

    await job.step("a", charge, "seven")  # type: ignore
    await job.step("a", charge)  # type: ignore
    await job.step_transaction("a", book, "seven")  # type: ignore


def enqueue(conn: Connection[Any]) -> list[NewJob]:
    fulfil.enqueue(conn, order_id=7)
    fulfil_sync.enqueue(conn, 7)
    fulfil.enqueue(conn, order_id="seven")  # type: ignore
    fulfil_sync.at(queue="q").enqueue(conn)  # type: ignore
    describe.enqueue(conn, parcel=7)  # type: ignore
    workflow("typed.unknown", retries=3)  # type: ignore

    handlers: list[Handler[...]] = [label, weigh, notify, fulfil, anything]
    exact: Handler[[str]] = notify
    exact.enqueue(conn, "a")
    jobs = [label.new_job("a")]
    jobs.append(notify.new_job("a"))
    jobs.append(handlers[0].new_job("a"))
    return jobs


@handler("typed.render")
def render(order: int) -> str:
    return str(order)


@handler("typed.remind")
async def remind(order: int) -> None: ...


def handlers_with_different_results_share_a_variable(urgent: bool) -> list[NewJob]:
    chosen: Handler[...] = render
    if urgent:
        chosen = remind
    jobs: list[NewJob] = [render.new_job(7)]
    jobs.append(remind.new_job(7))
    return [*jobs, chosen.new_job(7)]


async def typed_results(conn: Connection[Any], async_conn: AsyncConnection) -> None:
    assert_type(result_of(conn, 7), Any)
    assert_type(result_of(conn, 7, type=datetime), datetime)
    assert_type(await result_of(async_conn, 7, type=list[int]), list[int])
