"""A step that fails behind a semaphore or in a full pool is not retried after an `except` block has run a step."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack
from functools import partial
from types import SimpleNamespace

import pytest

from supervisor import Job
from tests.db.shared import shares_db
from tests.durable.stage import DAY, db, shared_dbs, stage  # noqa: F401

pytestmark = shares_db
# ruff: noqa: F811 - the fixtures

JOINS = ["gather", "collected", "group"]


@pytest.fixture
def ship(stage):
    """Parcel "a" fails once."""
    flaky = stage.failing(1)

    async def ship(parcel):
        return await flaky(parcel) if parcel == "a" else stage.do(parcel)

    return ship


async def ship_all(job, ship, join):
    turns = asyncio.Semaphore(1)

    async def one(parcel):
        async with turns:
            await job.step("ship", ship, parcel)

    if join == "group":
        async with asyncio.TaskGroup() as group:
            for parcel in "abc":
                group.create_task(one(parcel))
        return
    for result in await asyncio.gather(*map(one, "abc"), return_exceptions=join == "collected"):
        if result is not None:
            raise result


async def ship_all_in_time(job, stage, *, collected=False):
    """Parcel "a" times out once."""
    turns = asyncio.Semaphore(1)

    async def ship(parcel):
        if not stage.effects:
            stage.do(parcel, "hangs")
            await asyncio.Event().wait()
        stage.do(parcel)

    async def one(parcel):
        async with turns, asyncio.timeout(2 if parcel == "a" else DAY):
            await job.step("ship", ship, parcel)

    for result in await asyncio.gather(*map(one, "abc"), return_exceptions=collected):
        if result is not None:
            raise result


async def ship_or_audit(job, ship, audit):
    try:
        await ship_all(job, ship, "collected")
    except ValueError:
        await job.step("audit", audit)
        raise


def assert_only_refunded(stage):
    assert "acted on the error of step 'ship" in stage.error("handled")
    stage.retry().error("handled")
    assert [one for one in stage.effects if one in ("a failed", "a", "refund")] == ["a failed", "refund"]


@pytest.mark.parametrize("join", JOINS)
@pytest.mark.parametrize("where", ["except", "in a task", "in a spawned branch", "at the second try"])
def test_a_task_does_not_ship_after_the_refund(stage, ship, join, where):
    pay_back = stage.failing(where == "at the second try", OSError)

    async def order(job: Job):
        async def refund():
            await job.step("refund", pay_back, "refund")

        try:
            await ship_all(job, ship, join)
        except Exception as error:
            if where == "in a task":
                await asyncio.gather(refund())
            elif where == "in a spawned branch":
                await job.spawn("undo", refund)
            else:
                await refund()
            raise RuntimeError("no order") from error

    assert_only_refunded(stage.play(order))


def test_a_refund_for_a_member_of_an_exception_group_counts(stage, ship):
    async def order(job: Job):
        try:
            await ship_all(job, ship, "group")
        except* ValueError:
            await job.step(f"refund [{job.id}]", stage.do, "refund")
            raise

    assert_only_refunded(stage.play(order))


@pytest.mark.parametrize(("threads", "permits"), [(1, 3), (3, 1)])
def test_a_thread_does_not_ship_after_the_refund(stage, ship, threads, permits):
    def order(job: Job):
        turns = threading.Semaphore(permits)

        def one(parcel):
            with turns:
                job.step("ship", ship, parcel)

        try:
            with ThreadPoolExecutor(threads) as pool:
                for future in [pool.submit(one, parcel) for parcel in "abc"]:
                    future.result()
        except ValueError:
            job.step("refund", stage.do, "refund")
            raise

    assert_only_refunded(stage.play(order))


def test_a_step_that_timed_out_does_not_ship_after_the_refund(stage):
    async def order(job: Job):
        try:
            await ship_all_in_time(job, stage)
        except TimeoutError:
            await job.step("refund", stage.do, "refund")
            raise

    stage.play(order).error("handled")
    assert [one for one in stage.effects if one in ("a", "refund")] == ["refund"]


def test_a_step_for_another_error_does_not_prevent_the_retry(stage, ship):
    async def order(job: Job):
        shipping = asyncio.create_task(ship_all(job, ship, "collected"))
        await asyncio.wait([shipping])
        try:
            raise KeyError("no address")
        except KeyError:
            await job.step("ask", stage.do, "ask")
        await shipping

    assert stage.play(order).done() == ["a failed", "b", "c", "ask", "a"]


@pytest.mark.parametrize("join", JOINS)
def test_an_error_that_is_only_logged_is_retried(stage, ship, join):
    async def order(job: Job):
        try:
            await ship_all(job, ship, join)
        except Exception:
            await asyncio.to_thread(stage.do, "logged")
            raise

    assert sorted(stage.play(order).done()) == ["a", "a failed", "b", "c", "logged"]


@pytest.mark.parametrize("form", ["finally", "on both paths", "exit stack"])
@pytest.mark.parametrize(("failures", "ending"), [(0, ["audit", "a"]), (1, ["audit failed", "a", "audit"])])
def test_a_step_that_success_also_calls_lets_the_job_finish_as_in_0_8(stage, ship, form, failures, ending):
    write = stage.failing(failures, OSError)

    async def in_finally(job: Job):
        try:
            await ship_all(job, ship, "collected")
        finally:
            await job.step("audit", write, "audit")

    async def on_both_paths(job: Job):
        async def audit():
            await job.step("audit", write, "audit")

        try:
            await ship_all(job, ship, "collected")
        except ValueError:
            await audit()
            raise
        await audit()

    async def in_stack(job: Job):
        async with AsyncExitStack() as stack:
            stack.push_async_callback(job.step, "audit", write, "audit")
            await ship_all(job, ship, "collected")

    order = {"finally": in_finally, "on both paths": on_both_paths, "exit stack": in_stack}[form]

    assert stage.play(order).done() == ["a failed", "b", "c", *ending]


@pytest.mark.parametrize("form", ["finally", "raised in finally", "exit stack"])
def test_an_except_block_for_an_error_of_the_cleanup_lets_the_job_finish_as_in_0_8(stage, ship, form):
    async def in_finally(job: Job):
        try:
            await ship_all(job, ship, "collected")
        finally:
            try:
                raise FileNotFoundError("no label")
            except FileNotFoundError:
                await job.step("audit", stage.do, "audit")

    async def raised_in_finally(job: Job):
        try:
            await ship_all(job, ship, "collected")
        finally:
            try:
                raise FileNotFoundError("no label")
            except FileNotFoundError:
                await job.step("audit", stage.do, "audit")
                if "a" not in stage.effects:
                    raise

    async def in_stack(job: Job):
        async def remove_label():
            try:
                raise FileNotFoundError("no label")
            except FileNotFoundError:
                await job.step("audit", stage.do, "audit")

        async with AsyncExitStack() as stack:
            stack.push_async_callback(remove_label)
            await ship_all(job, ship, "collected")

    order = {"finally": in_finally, "raised in finally": raised_in_finally, "exit stack": in_stack}[form]

    assert stage.play(order).done() == ["a failed", "b", "c", "audit", "a"]


@pytest.mark.parametrize("form", ["finally", "on both paths"])
def test_work_inside_the_except_block_of_an_earlier_error_finishes_as_in_0_8(stage, ship, form):
    async def in_finally(job: Job):
        try:
            raise KeyError("not in the cache")
        except KeyError:
            try:
                await ship_all(job, ship, "collected")
            finally:
                await job.step("audit", stage.do, "audit")

    async def on_both_paths(job: Job):
        try:
            raise KeyError("not in the cache")
        except KeyError:
            try:
                await ship_all(job, ship, "collected")
            except ValueError:
                await job.step("audit", stage.do, "audit")
                raise
            await job.step("audit", stage.do, "audit")

    order = {"finally": in_finally, "on both paths": on_both_paths}[form]

    assert stage.play(order).done() == ["a failed", "b", "c", "audit", "a"]


@pytest.mark.parametrize("form", ["variable", "callback"])
def test_a_step_that_success_calls_indirectly_lets_the_job_finish_as_in_0_8(stage, ship, form):
    async def by_variable(job: Job):
        try:
            await ship_all(job, ship, "collected")
        except ValueError:
            await job.step("audit", stage.do, "audit")
            raise
        for name in ["audit"]:
            await job.step(name, stage.do, "audit")

    async def by_callback(job: Job):
        try:
            await ship_all(job, ship, "collected")
        except ValueError:
            await job.step("audit", stage.do, "audit")
            raise
        await partial(job.step, "audit", stage.do)("audit")

    order = {"variable": by_variable, "callback": by_callback}[form]

    assert stage.play(order).done() == ["a failed", "b", "c", "audit", "a"]


@pytest.mark.parametrize("form", ["keyword", "alias", "unpacked"])
def test_a_step_whose_name_is_not_next_to_the_method_lets_the_job_finish_as_in_0_8(stage, ship, form):
    audit = partial(stage.do, "audit")

    async def by_keyword(job: Job):
        await ship_or_audit(job, ship, audit)
        await partial(job.step, name="audit")(function=audit)

    async def by_alias(job: Job):
        run = job.step
        await ship_or_audit(job, ship, audit)
        await run("audit", audit)

    async def unpacked(job: Job):
        await ship_or_audit(job, ship, audit)
        arguments = {"name": "audit", "function": audit}
        await job.step(**arguments)

    order = {"keyword": by_keyword, "alias": by_alias, "unpacked": unpacked}[form]

    assert stage.play(order).done() == ["a failed", "b", "c", "audit", "a"]


@pytest.mark.parametrize("form", ["object", "closure"])
def test_a_step_in_a_helper_that_is_not_found_lets_the_job_finish_as_in_0_8(stage, ship, form):
    audit = partial(stage.do, "audit")

    async def write(job):
        await job.step("audit", audit)

    auditor = SimpleNamespace(write=write)

    async def by_object(job: Job):
        await ship_or_audit(job, ship, audit)
        await auditor.write(job=job)

    async def by_closure(job: Job):
        await ship_or_audit(job, ship, audit)
        await write(job)

    assert stage.play(by_object if form == "object" else by_closure).done() == ["a failed", "b", "c", "audit", "a"]


def test_a_gather_that_success_calls_by_a_computed_name_lets_the_job_finish_as_in_0_8(stage, ship):
    async def order(job: Job):
        try:
            await ship_all(job, ship, "collected")
        except ValueError:
            await job.gather("audit", [])
            raise
        for name in ["audit"]:
            await job.gather(name, [])

    assert stage.play(order).done() == ["a failed", "b", "c", "a"]


def test_a_timeout_inside_the_except_block_of_an_earlier_error_finishes_as_in_0_8(stage):
    async def order(job: Job):
        try:
            raise KeyError("not in the cache")
        except KeyError:
            try:
                await ship_all_in_time(job, stage, collected=True)
            except TimeoutError:
                await job.step("audit", stage.do, "audit")
                raise
            await job.step("audit", stage.do, "audit")

    assert [one for one in stage.play(order).done() if one in ("a", "audit")] == ["audit", "a"]
