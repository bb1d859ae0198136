"""What a later run would get in another form, or would not get at all, stops the job. Nothing is silently different."""

import asyncio
import csv
import dataclasses
import functools
import itertools
import queue
import threading
from collections import deque
from concurrent.futures import ThreadPoolExecutor, as_completed
from datetime import UTC, datetime

import pytest
from pydantic import BaseModel, ConfigDict, Field, SecretStr, computed_field

from supervisor import Job, NewJob, handler
from tests.db.shared import shares_db
from tests.durable.stage import DAY, db, shared_dbs, stage, turned  # noqa: F401

pytestmark = shares_db
# ruff: noqa: F811 - the fixtures


def filled(kind):
    items = kind()
    for item in "abc":
        items.put_nowait(item)
    return items


SOURCES = {
    "list": (lambda: list("abc"), lambda items: items.pop(0)),
    "deque": (lambda: deque("abc"), deque.popleft),
    "queue": (lambda: filled(queue.Queue), queue.Queue.get),
    "asyncio queue": (lambda: filled(asyncio.Queue), asyncio.Queue.get_nowait),
    "iterator": (lambda: iter("abc"), next),
    "generator": (lambda: (one for one in "abc"), next),
    "count": (lambda: itertools.count(97), lambda items: chr(next(items))),
    "csv": (lambda: csv.reader("abc"), lambda items: next(items)[0]),
}


@pytest.mark.parametrize("source", SOURCES)
def test_a_block_that_takes_its_item_after_a_statement_stops_the_job_before_it_takes_one_twice(stage, source):
    make, take = SOURCES[source]

    def load(job: Job):
        items = make()
        for _ in range(3):
            with job.step_transaction("save") as conn:
                conn.execute("select")
                stage.do(take(items))
            job.sleep("rest", DAY)

    assert "has changed 'items'" in stage.play(load).error("step")
    assert stage.effects == ["a"]


@pytest.mark.parametrize("source", sorted(set(SOURCES) - {"generator"}))
def test_a_block_that_takes_its_item_first_does_so_in_each_run(stage, source):
    make, take = SOURCES[source]

    def load(job: Job):
        items = make()
        for _ in range(3):
            with job.step_transaction("save") as conn:
                item = take(items)
                conn.execute("select")
                stage.do(item)
            job.sleep("rest", DAY)

    assert stage.play(load).done() == ["a", "b", "c"]


def test_a_block_that_counts_in_a_variable_of_its_caller_stops_the_job(stage):
    def load(job: Job):
        def save():
            nonlocal offset
            with job.step_transaction("save") as conn:
                conn.execute("select")
                offset += len(stage.do(offset))

        offset = 0
        for _ in range(3):
            save()
            job.sleep("rest", DAY)

    assert "has changed 'offset'" in stage.play(load).error("step")
    assert stage.effects == ["0"]


def test_a_block_that_sets_a_variable_and_then_raises_stops_the_job(stage):
    def order(job: Job):
        reason = "unknown"
        try:
            with job.step_transaction("reserve"):
                reason = "no stock"
                raise LookupError
        except LookupError:
            job.sleep("rest", DAY)
        job.step("mail", stage.do, reason)

    assert "has changed 'reason'" in stage.play(order).error("step")
    assert stage.effects == []


def test_a_loop_over_the_set_of_finished_tasks_has_the_same_order_in_each_run(stage):
    async def load(job: Job):
        done, _ = await asyncio.wait([asyncio.create_task(asyncio.sleep(0, item)) for item in range(6)])
        for task in done:
            await job.step("save", stage.do, task.result())
            await job.sleep("rest", DAY)

    assert sorted(stage.play(load).done()) == list("012345")


def test_threads_without_steps_complete_in_the_same_order_in_each_run(stage):
    def load(job: Job):
        def fetch(item):
            threading.Event().wait(0.1 + 0.05 * turned(job, item, 2 - item))
            return item

        with ThreadPoolExecutor(3) as pool:
            for future in as_completed([pool.submit(fetch, item) for item in range(3)]):
                with job.step_transaction("save") as conn:
                    conn.execute("select")
                    stage.do(future.result())
        job.sleep("rest", DAY)

    assert sorted(stage.play(load).done()) == list("012")


@pytest.mark.parametrize("later", ["ba", "abc"])
def test_child_jobs_in_other_places_stop_the_job(stage, later):
    @handler("unseen.echo")
    def echo(word: str) -> str:
        if later == "ba":  # release 0.3.0 does not store which job is in which place
            stage.conn.execute("update supervisor.step set identity = null")
        return word

    def send(job: Job):
        words = turned(job, "ab", later)
        return dict(
            zip(words, job.gather("all", [NewJob("unseen.echo", {"word": one}) for one in words]), strict=False)
        )

    assert "wrong places" in stage.play(send).error("step")


class Payment(BaseModel):
    at: datetime = datetime(2030, 1, 1, tzinfo=UTC)
    token: SecretStr | None = None
    note: str = Field("", exclude=True)


class Declined(Payment):
    pass


@dataclasses.dataclass
class Total:
    net: int
    gross: int = dataclasses.field(init=False, default=0)


def taxed():
    total = Total(100)
    total.gross = 121
    return total


@pytest.mark.parametrize(
    ("payment", "total", "said"),
    [
        (Payment(), Total(1), None),
        (Declined(), Total(1), "the value[0] is a Declined, and would come back as a Payment"),
        (Payment(token="hunter2"), Total(1), "the value[0].token is a secret"),
        (Payment(note="hunter2"), Total(1), "the value[0].note is excluded from serialization"),
        (Payment(), taxed(), "the value[1].gross is excluded from serialization or from __init__"),
    ],
)
def test_a_value_comes_back_as_it_was_or_stops_the_job(stage, payment, total, said):
    def pay() -> tuple[Payment, Total]:
        return payment, total

    def order(job: Job):
        return job.step("pay", pay) == (payment, total)

    stage.play(order)
    if said is None:
        assert stage.result is True
    else:
        assert said in stage.error("step")
        assert "hunter2" not in stage.error("step")


def test_a_model_that_writes_other_fields_than_it_reads_comes_back_whole(stage):
    def find() -> Customer:
        return Customer(user_id=7, mail="ann")

    def order(job: Job):
        customer = job.step("find", find)
        job.sleep("rest", DAY)
        return customer == find()

    assert stage.play(order).result is True


class Customer(BaseModel):
    model_config = ConfigDict(extra="forbid")
    user_id: int = Field(0, serialization_alias="userId")
    email: str = Field(validation_alias="mail")

    @computed_field
    def greeting(self) -> str:
        return f"dear {self.email}"


def test_a_cached_property_that_a_block_reads_is_no_change(stage):
    class Order:
        @functools.cached_property
        def total(self):
            return 7

    def order(job: Job):
        one = Order()
        with job.step_transaction("book") as conn:
            conn.execute("select")
            stage.do(one.total)
        job.sleep("rest", DAY)
        return one.total

    assert stage.play(order).result == 7


def deployed(stage):
    """Let the job go on as if its code had changed."""
    stage.conn.execute(r"update supervisor.step set origin = regexp_replace(origin, '^(\S+ \S+) \S+', '\1 x')")
    return stage.signal("go").finish()


@pytest.mark.parametrize("change", ["none", "removed", "added before", "step before"])
def test_after_a_deploy_a_timeout_that_has_fired_hits_no_other_block(stage, change):
    async def order(job: Job):
        now = turned(job, "none", change)
        if now == "added before":
            async with asyncio.timeout(300):
                await job.step("check", stage.do, "check")
        if now == "step before":
            await job.sleep("pause", 0)
        if now != "removed":
            try:
                async with asyncio.timeout(0.2):
                    await job.step("primary", asyncio.sleep, turned(job, 60, 0))
            except TimeoutError:
                await job.step("fallback", stage.do, "fallback")
        async with asyncio.timeout(3600):
            await job.wait_for("go")

    deployed(stage.start(order))
    assert stage.effects == ["fallback"]
    assert stage.done() if change == "none" else "the code was changed" in stage.error("step")


def test_a_deploy_that_adds_a_block_before_another_of_its_name_stops_the_job(stage):
    def order(job: Job):
        if job.token > 1:
            with job.step_transaction("save") as conn:
                conn.execute("select")
                stage.do("new")
        with job.step_transaction("save") as conn:
            conn.execute("select")
            stage.do("old")
        job.wait_for("go")

    assert "another order" in deployed(stage.start(order)).error("step")
    assert stage.effects == ["old"]


def test_a_transaction_does_not_end_the_job_beside_a_branch_that_the_handler_waits_for(stage):
    async def order(job: Job):
        async def later():
            await job.sleep("rest", DAY)
            await job.step("ship", stage.do, "ship")

        async def close():
            async with job.transaction() as conn:
                await conn.execute("select")

        await asyncio.gather(later(), close())

    assert "would finish the job" in stage.play(order).error("step")


def test_a_thread_that_waits_at_a_queue_again_in_finally_lets_the_job_suspend(stage):
    def order(job: Job):
        items = queue.Queue(1)

        def ship():
            while (item := items.get()) is not None:
                job.step("ship", stage.do, item)
                if item == 0:
                    job.sleep("rest", DAY)

        with ThreadPoolExecutor(1) as pool:
            pool.submit(ship)
            try:
                for item in range(4):
                    items.put(item)
            finally:
                items.put(None)

    assert stage.play(order).done() == list("0123")
