"""Handlers that end before their work does: after a commit, on a request to stop, or with a thread still running."""

import asyncio
import time
from contextlib import suppress
from pathlib import Path

from supervisor import Backoff, Batch, Ended, Job, Reject, Retry, Snooze, Unavailable, handler, on_error, workflow
from supervisor.errors import StepTimeout
from tests.support.blocks import EMPTY_WRITE
from tests.support.handlers import record

ERRORS = {"error": ConnectionError(), "retry": Retry(), "snooze": Snooze(0), "reject": Reject("declined")}
ERRORS |= {
    "unavailable": Unavailable("the-billing-provider", retry_after=7200),
    "long": ValueError("." * 200 + "\u20ac"),
}


@on_error
def note_error(job: Job, error: BaseException) -> None:
    record(job, "on_error")


@handler("u.alert")
def alert(job: Job, ended: Ended) -> None:
    record(job, f"alert {ended.id} {ended.reason}")


@handler("u.commits", on_failure=alert, kill_after=0.2)
def commits(job: Job, then: str) -> None:
    with job.transaction() as conn:
        conn.execute(EMPTY_WRITE)
        record(job, "start")
    if then == "hang":
        time.sleep(600)
    raise ERRORS[then]


@handler("u.batch", batch=2)
def reads_one_flag(items: Batch[dict[str, int]]) -> None:
    record(items.jobs[0], "start")
    while not items.jobs[0].cancelled:
        time.sleep(0.01)


@handler("u.loop", batch=3)
def stops_at_second_item(items: Batch[dict[str, str]]) -> None:
    if len(items) < 3:
        return
    first, second, third = items.jobs
    if items[0]["how"] == "commit":
        with first.transaction() as conn:
            conn.execute(EMPTY_WRITE)
    else:
        first.raise_if_cancelled()
    if items[0]["how"] == "ahead":
        second.raise_if_cancelled()
        third.raise_if_cancelled()
    record(second, "start")
    while not second.cancelled:
        time.sleep(0.01)
    if items[0]["how"] == "raise":
        second.raise_if_cancelled()


@handler("u.late", result_for=60)
def late(job: Job, until: str, value: int | None) -> int | None:
    with job.transaction() as conn:
        conn.execute(EMPTY_WRITE)
    block(job, until)
    return value


@handler("u.unkept")
def unkept(job: Job, until: str, commit: bool = False) -> int:
    block(job, until)
    if commit:
        with job.transaction() as conn:
            conn.execute(EMPTY_WRITE)
    return 3


@handler("u.optional")
async def optional(job: Job, value: str | None) -> str | None:
    async with job.transaction() as conn:
        await conn.execute(EMPTY_WRITE)
    return value


@handler("u.unannotated")
def unannotated(job: Job, until: str):
    with job.transaction() as conn:
        conn.execute(EMPTY_WRITE)
    block(job, until)
    return 7


def block(job: Job, until: str) -> None:
    record(job, "start")
    while not Path(until).exists():
        time.sleep(0.01)
    record(job, "done")


async def abandon(job: Job, until: str, then: str) -> None:
    with suppress(TimeoutError):
        await asyncio.wait_for(asyncio.to_thread(block, job, until), 0.3)
    record(job, "left")
    if then != "return" and not Path(until).exists():
        raise ERRORS[then]


handler("u.abandons", kill_after=600, backoff=lambda _: 0)(abandon)
handler("u.stuck", kill_after=0.2)(abandon)
handler("u.stuck_function", kill_after=0.2, backoff=lambda _: 7200)(abandon)
handler("u.stuck_backoff", kill_after=0.2, backoff=Backoff(7200, 7200))(abandon)
handler("u.stuck_rule", kill_after=0.2, retry_on={ConnectionError: Backoff(7200, 7200)})(abandon)
handler("u.stuck_isolated", kill_after=0.2, isolated=True, backoff=lambda _: 7200)(abandon)
handler("u.lingers", kill_after=600, backoff=lambda _: 7200)(abandon)


@handler("u.isolated", isolated="reuse", kill_after=0.2)
async def isolated(job: Job, until: str) -> None:
    await abandon(job, until, "error")


@handler("u.async_batch", batch=2, kill_after=0.2)
async def async_batch(items: Batch[dict[str, str]]) -> None:
    await abandon(items.jobs[0], items[0]["until"], "error")


@workflow("u.step", kill_after=600)
async def retries_its_step(job: Job, until: str) -> None:
    await job.step("call", abandon, job, until, "error", attempts=2, backoff=lambda _: 0)


async def call_in_thread(job: Job, until: str) -> None:
    await asyncio.to_thread(block, job, until)


@workflow("u.fallback", kill_after=0.2)
async def falls_back(job: Job, until: str) -> None:
    try:
        await job.step("call", call_in_thread, job, until, timeout=0.3)
    except StepTimeout:
        await job.step("fall back", record, job, "fallback")


@workflow("u.sync_fallback", kill_after=0.2)
def falls_back_in_a_thread(job: Job, until: str) -> None:
    try:
        job.step("call", call_in_thread, job, until, timeout=0.3)
    except StepTimeout:
        job.step("fall back", record, job, "fallback")
