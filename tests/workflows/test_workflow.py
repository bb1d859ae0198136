"""@workflow: where transactions are allowed, which results a step may have, and what happens to a refused step."""

import uuid
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from enum import StrEnum
from functools import partial
from inspect import signature
from typing import Any

import pytest
from pydantic import BaseModel
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncSession
from sqlalchemy.orm import DeclarativeBase, Mapped, MappedAsDataclass, mapped_column

from supervisor import AsyncJob, Ended, Job, SyncJob, handler, retry_jobs, send, signal, workflow
from supervisor.core.model.handler import HandlerOptions
from supervisor.errors import InvalidHandler
from supervisor.sqlalchemy import job_session
from supervisor.testing import why_not_strict
from tests.db.shared import shares_db
from tests.support.blocks import EMPTY_WRITE
from tests.workflows.stage import db, shared_dbs, stage  # noqa: F401

pytestmark = shares_db
# ruff: noqa: F811 - the fixtures

NOON = datetime(2030, 1, 1, 12, tzinfo=UTC)


class Receipt(BaseModel):
    id: str
    extra: Any = None


@dataclass
class Box:
    weight: float
    sent: datetime


class Colour(StrEnum):
    RED = "red"


class Base(DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)


class Parcel(MappedAsDataclass, Base):
    __tablename__ = "parcels"
    id: Mapped[int] = mapped_column(primary_key=True)


def returning(value, annotation=...):
    def function():
        return value

    if annotation is not ...:
        function.__annotations__["return"] = annotation
    return function


def test_a_workflow_takes_the_options_of_a_handler():
    options = set(signature(handler).parameters) - {"kind", "batch", "batch_by"}
    assert set(HandlerOptions.__annotations__) == options


@pytest.mark.parametrize("options", [{"steps": False}, {"batch": 5}])
def test_options_that_contradict_a_workflow_are_refused(options):
    with pytest.raises(InvalidHandler, match="use @handler"):
        workflow("never", **options)


@pytest.mark.parametrize("opened", [Job.transaction, job_session])
def test_a_transaction_outside_a_step_fails_before_its_block_even_if_that_is_caught(stage, opened):
    async def pay(job: AsyncJob):
        try:
            async with opened(job):
                stage.do("block")
        except Exception:
            stage.do("caught")
        await job.step("charge", stage.do, "charge")

    assert 'write `await job.step("name", function, job)`' in stage.play(pay, declare=workflow).error("step")
    assert "InvalidStep: transaction in a job of kind " in stage.error("step")
    assert stage.effects == ["caught"]


def test_a_synchronous_workflow_is_shown_its_own_line(stage):
    def pay(job: SyncJob):
        with job.transaction():
            stage.do("block")

    assert 'write `job.step("name", function, job)`' in stage.play(pay, declare=workflow).error("step")
    assert stage.effects == []


def test_in_a_step_a_session_works_and_the_workflow_goes_on(stage):
    async def load(job: Job) -> int:
        async with job_session(job) as session:
            return await session.scalar(text("select 30"))

    async def pay(job: AsyncJob):
        await job.step("charge", stage.do, "charge", await job.step("load", load, job))

    assert stage.play(pay, declare=workflow).done() == ["charge 30"]


def test_a_step_transaction_that_wants_a_session_is_refused_with_the_line_to_write(stage):
    async def book(session: AsyncSession) -> None:
        stage.do("book")

    async def pay(job: AsyncJob):
        await job.step_transaction("book", book)

    assert "Write job.step('book', function, job)" in stage.play(pay, declare=workflow).error("step")
    assert stage.effects == []


def test_a_lambda_is_refused_before_it_runs_and_the_suggested_partial_keeps_the_type(stage):
    def charge(*, order_id: int) -> Receipt:
        return Receipt(id=stage.do("charge", order_id))

    def pay(job: SyncJob) -> str:
        step = (lambda: charge(order_id=7)) if job.token == 1 else partial(charge, order_id=7)
        return job.step("charge", step).id

    assert "functools.partial(function, key=value)" in stage.play(pay, declare=workflow).error("step")
    assert stage.effects == []
    assert stage.retry().result == "charge 7"


def test_arguments_that_partial_has_bound_must_be_the_same_in_a_replay_of_a_workflow(stage):
    def create(job: Job):
        job.step("create", partial(dict, reference=job.token))
        job.sleep("replay", 60)

    assert "different arguments" in stage.play(create, declare=workflow).error("step")
    stage.play(create).done()


def test_the_check_finds_a_lambda_only_in_a_workflow(stage):
    def pay(job: Job):
        job.step("charge", lambda: 1)

    assert why_not_strict(handler("lambda.handler")(pay)) == []
    [reason] = why_not_strict(workflow("lambda.workflow")(pay))
    assert "cannot be a lambda" in reason


@pytest.mark.parametrize(
    ("value", "annotation"),
    [
        ({"a": [1, 2.5, None, True, "b"]}, ...),
        (5, float),
        ((1, NOON), tuple[int, datetime]),
        ({3: Decimal("1.10")}, dict[int, Decimal]),
        ({Colour.RED}, set[Colour]),
        ([Box(1, NOON)], list[Box]),
        (Receipt(id="a", extra={"b": 1}), Receipt | None),
        (b"\xff", bytes),
    ],
)
def test_a_result_that_comes_back_as_it_was_is_accepted(stage, value, annotation):
    got = []

    def read(job: SyncJob):
        got.append(job.step("read", returning(value, annotation)))
        job.sleep("replay", 60)

    stage.play(read, declare=workflow).done()
    assert got == [value, value]


@pytest.mark.parametrize(
    ("value", "annotation", "converted"),
    [
        ([Colour.RED], list[str], [Colour.RED.value]),
        ({"colour": Colour.RED}, dict[str, Any], {"colour": Colour.RED.value}),
        (0, Decimal, Decimal(0)),
        ({"net": 0}, dict[str, Decimal], {"net": Decimal(0)}),
        ((1, 2), list[int], [1, 2]),
        ([(1, "a")], list[list[int | str]], [[1, "a"]]),
        ({"a": 1}.keys(), list[str], ["a"]),
        (range(2), list[int], [0, 1]),
    ],
)
def test_a_result_is_converted_to_its_declared_type_if_nothing_is_lost(stage, value, annotation, converted):
    got = []

    def read(job: SyncJob):
        got.append(repr(job.step("read", returning(value, annotation))))
        job.sleep("replay", 60)

    stage.play(read, declare=workflow).done()
    assert got == [repr(converted)] * 2


@pytest.mark.parametrize(("value", "annotation"), [("7", int), (0.1, Decimal), (2.5, int), ([1, 1], set[int])])
def test_a_result_is_not_converted_if_that_would_change_it(stage, value, annotation):
    def read(job: SyncJob):
        job.step("read", returning(value, annotation))

    stage.play(read, declare=workflow).error("step")


@pytest.mark.parametrize("is_message", [False, True])
def test_a_signal_and_a_message_take_what_a_payload_takes(stage, is_message):
    def listen(job: SyncJob) -> Any:
        return job.receive("paid") if is_message else job.wait_for("paid")

    stage.start(listen, declare=workflow)
    value = {"receipt": Receipt(id="a"), "box": Box(1, NOON), "colours": {Colour.RED}}
    send(stage.conn, stage.id, "paid", value) if is_message else signal(stage.conn, "paid", value)
    got = stage.go().result
    assert (Receipt(**got["receipt"]), got["colours"]) == (value["receipt"], [Colour.RED.value])
    assert len(got["box"]) == 2


@pytest.mark.parametrize(
    ("value", "annotation", "said"),
    [
        (Receipt(id="a"), ..., "the value is of type Receipt, and would arrive as dict"),
        (Receipt(id="a"), Any, "of type Receipt"),
        ((1, 2), ..., "of type tuple, and would arrive as list"),
        (uuid.UUID(int=1), ..., "of type UUID, and would arrive as str"),
        ({"at": NOON}, dict, "the value[...] is of type datetime"),
        ({1: "a"}, dict[Any, str], "of type int, and would arrive as str"),
        ({"pair": (1, 2)}, dict[str, Any], "of type tuple"),
        (Receipt(id="a", extra=Decimal(1)), Receipt, "the value.extra is of type Decimal"),
        (NOON, str | datetime, "of type datetime, and would arrive as str"),
        ([{"total": Decimal(1)}], list[dict[str, str | Decimal]], "A union with str is not enough"),
        ([{"id": 1, "total": Decimal(1)}], list[dict], "declare a TypedDict"),
    ],
)
def test_a_result_that_would_change_its_type_stops_only_a_workflow(stage, value, annotation, said):
    def read(job: Job):
        job.step("read", returning(value, annotation))

    assert said in stage.play(read, declare=workflow).error("step")
    stage.play(read).done()


@pytest.mark.parametrize(
    ("value", "annotation"),
    [(Order(id=1), ...), (Order(id=1), Order), ([Order(id=1)], list[Order]), (Parcel(1), Parcel), (Parcel(1), ...)],
)
def test_an_orm_object_as_a_result_gets_advice(stage, value, annotation):
    def read(job: SyncJob):
        job.step("read", returning(value, annotation))

    assert "For an ORM object, return its id" in stage.play(read, declare=workflow).error("step")


@pytest.mark.parametrize("use", [lambda value: value.id, lambda value: value["at"] - NOON])
def test_in_a_handler_an_error_that_follows_from_a_lambda_names_it_in_each_attempt(stage, use):
    def pay(job: Job):
        use(job.step("charge", lambda: {"at": NOON}))

    stage.play(pay).error("attempts")
    headlines = [one.error.splitlines()[0] for one in stage.ran]
    assert len(headlines) == 4
    assert all("Step 'charge' returns plain JSON, because <lambda> has no return type" in one for one in headlines)


def test_a_waiting_job_goes_on_when_its_handler_becomes_a_workflow(stage):
    def pay(job: Job):
        pair = job.step("charge", lambda: (stage.do("charge"), 1))
        job.step("mail", partial(dict, to="ann"))
        job.wait_for("packed")
        job.step("ship", stage.do, "ship", pair[0])

    def refund(payment: list[Any]): ...

    stage.start(pay)
    workflow(stage.ran[0].kind, compensate={"charge": refund})(pay)
    assert stage.signal("packed").done() == ["charge", "ship charge"]


@pytest.mark.parametrize("call", ["step", "sleep", "wait_for", "gather"])
def test_a_job_whose_transaction_has_ended_it_before_a_step_is_dead_for_good(stage, call):
    arguments = {"step": [stage.do], "sleep": [1], "wait_for": [], "gather": [[]]}[call]

    def undo(ended: Ended):
        stage.do("undo")

    def pay(job: Job, order_id: int):
        with job.transaction() as conn:
            conn.execute(EMPTY_WRITE)
            stage.do("block")
        getattr(job, call)("late", *arguments)

    stage.play(pay, {"order_id": 7}, when_dead=handler("late.undo")(undo))
    assert "step 'late'" in stage.error("committed")
    [ran] = stage.ran
    assert (ran.status, ran.reason) == ("dead", "committed")
    assert "had already finished the job" in ran.error
    assert stage._column("payload") == {"order_id": 7}

    assert stage.conn.execute("select supervisor.retry_job(array[%s::bigint])", [stage.id]).fetchall() == []
    assert retry_jobs(stage.conn, kind=ran.kind).retried == 0
    assert stage.go().effects == ["block"]
