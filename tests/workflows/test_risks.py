"""`supervisor check` warns of the lines at which a job would fail or repeat work, and not of similar right code."""

import asyncio
import inspect
from concurrent import futures
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest
from celery import Celery

from supervisor import AsyncJob, Results, SyncJob, enqueue, enqueue_many, handler, result_of
from supervisor.service.inline.risks import risks_in
from tests.support.checked_application import shop  # noqa: F401
from tests.support.cli import cli  # noqa: F401
from tests.workflows.stage import stage  # noqa: F401

# ruff: noqa: F811 - the fixtures

conn = None
results = Results("postgresql:///unused")


@handler("risks.mail")
def mail() -> None: ...


@handler("risks.digest", unique_key="digest")
def digest() -> None: ...


@Celery("risks", set_as_current=False).task(shared=False)
def remind() -> None: ...


async def swallows() -> None:
    try:
        await asyncio.sleep(1)
    except TimeoutError, asyncio.CancelledError:
        print("stopped")


async def swallows_everything() -> None:
    try:
        await asyncio.sleep(1)
    except:  # noqa: E722
        print("stopped")


async def swallows_in_a_group() -> None:
    try:
        await asyncio.sleep(1)
    except* asyncio.CancelledError:
        print("stopped")


async def raises_through_the_job(job: AsyncJob) -> None:
    try:
        await asyncio.sleep(1)
    except asyncio.CancelledError:
        job.raise_if_cancelled()


def waits_for_a_future() -> None:
    mail.enqueue(conn)
    future = ThreadPoolExecutor().submit(print)
    with suppress(futures.CancelledError):
        future.result(5)


async def suppresses() -> None:
    with suppress(asyncio.CancelledError):
        await asyncio.sleep(1)


async def swallows_in_a_step(job: AsyncJob) -> None:
    await job.step("first", swallows)
    await job.step("second", swallows)


async def restarts_in_finally(job: AsyncJob, page: int) -> None:
    try:
        await asyncio.sleep(1)
    finally:
        await job.restart(page=page + 1)


def waits_for_a_result() -> None:
    mail.enqueue(conn).result(conn, timeout=5)


def waits_by_id() -> None:
    sent = enqueue(conn, "risks.mail")
    result_of(conn, sent.id)


def enqueues_and_waits(job: SyncJob, is_new: bool) -> None:
    if is_new:
        mail.enqueue(conn)
    job.wait_for("confirmed")


def enqueues_many_and_waits(job: SyncJob) -> None:
    enqueue_many(conn, [mail.new_job()])
    job.sleep(60)


def sends_a_celery_task_and_waits(job: SyncJob) -> None:
    remind.delay()
    job.wait_for("confirmed")


def keeps_the_old_code_for_old_jobs(job: SyncJob) -> None:
    if job.version >= 2:
        job.step("mail", mail.enqueue, conn)
    else:
        mail.enqueue(conn)
    job.wait_for("confirmed")


def waits_on_a_shared_connection() -> None:
    results.wait(mail.enqueue(conn))


def enqueues_in_a_block_that_may_raise(job: SyncJob, is_known: bool) -> None:
    with conn.transaction():
        if not is_known:
            raise LookupError
        mail.enqueue(conn)
    job.wait_for("confirmed")


async def raises_again() -> None:
    try:
        await asyncio.sleep(1)
    except asyncio.CancelledError:
        print("stopped")
        raise
    except BaseException:
        print("failed")


def restarts_unless_stopped(job: SyncJob, page: int) -> None:
    try:
        print(page)
    except BaseException:
        print("failed")
    finally:
        if not job.cancelled:
            job.restart(page=page + 1)


def catches_everything_without_awaiting() -> None:
    with suppress(BaseException):
        print("work")


async def finishes_its_work() -> None:
    try:
        await asyncio.sleep(1)
    except asyncio.CancelledError:
        asyncio.current_task().uncancel()


async def hands_on_the_rest(job: AsyncJob, page: int) -> None:
    try:
        await asyncio.sleep(1)
    except asyncio.CancelledError:
        await job.restart(page=page)


async def cancels_its_own_task() -> None:
    task = asyncio.create_task(asyncio.sleep(1))
    task.cancel()
    try:
        await task
    except asyncio.CancelledError:
        print("stopped")


def reads_results(finished: int) -> None:
    result_of(conn, finished)
    mail.enqueue(conn).result(conn, timeout=0)
    ThreadPoolExecutor().submit(print).result()


def enqueues_once(job: SyncJob, is_new: bool) -> None:
    def send() -> None:
        mail.enqueue(conn)

    job.step("send", send)
    digest.enqueue(conn)
    enqueue(conn, "risks.digest")
    enqueue(conn, "risks.mail", unique_key="mail")
    if not is_new:
        mail.enqueue(conn)
        return
    if job.attempt > 1:
        mail.enqueue(conn)
    else:
        job.sleep(1)
        mail.enqueue(conn)


@pytest.mark.parametrize(
    ("function", "remedy"),
    [
        (swallows, "uncancel()"),
        (swallows_everything, "uncancel()"),
        (suppresses, "uncancel()"),
        (swallows_in_a_group, "uncancel()"),
        (swallows_in_a_step, "uncancel()"),
        (restarts_in_finally, "job.restart in `finally`"),
        (waits_for_a_result, "use job.gather"),
        (waits_by_id, "use job.gather"),
        (waits_on_a_shared_connection, "use job.gather"),
        (enqueues_in_a_block_that_may_raise, "enqueue in a job.step"),
        (enqueues_and_waits, "enqueue in a job.step. If jobs are unfinished, keep the old code"),
        (enqueues_many_and_waits, "enqueue in a job.step"),
        (sends_a_celery_task_and_waits, "enqueue in a job.step"),
    ],
)
def test_a_risk_is_reported_once_with_its_remedy(stage, function, remedy):
    [risk] = risks_in(handler("risky")(function))
    assert risk.startswith(f"{__file__}:")
    assert remedy in risk


@pytest.mark.parametrize(
    "function",
    [
        raises_again,
        raises_through_the_job,
        waits_for_a_future,
        restarts_unless_stopped,
        catches_everything_without_awaiting,
        finishes_its_work,
        hands_on_the_rest,
        cancels_its_own_task,
        reads_results,
        enqueues_once,
        keeps_the_old_code_for_old_jobs,
    ],
)
def test_right_code_is_not_reported(stage, function):
    assert list(risks_in(handler("right")(function))) == []


def test_the_unique_key_of_another_function_with_the_same_name_hides_no_risk(stage):
    @handler("risks.other_mail", unique_key="mail")
    def mail() -> None: ...

    [risk] = risks_in(handler("risky")(enqueues_and_waits))
    assert "enqueue in a job.step" in risk


def test_the_check_warns_without_stopping_the_deploy(shop):
    shop.write(f"import asyncio\nfrom supervisor import handler\n@handler('risky')\n{inspect.getsource(swallows)}")
    [found] = shop.found(code=0)["findings"]
    assert (found["level"], found["check"], found["kind"]) == ("warning", "risk", "risky")
    assert "shop.py:7: " in found["detail"]
