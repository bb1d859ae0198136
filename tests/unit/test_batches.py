"""Batch handlers: what can be declared, how items go there and back, and what one call returns for each job."""

import json
from dataclasses import dataclass, field
from datetime import date
from typing import Any, NotRequired, TypedDict

import pytest
from pydantic import BaseModel, Field

from supervisor import Batch, Job, Retry, handler, on_worker_start
from supervisor.core.model.hooks import hooks
from supervisor.errors import InvalidHandler, InvalidJob, PayloadInvalid, UnknownArguments
from supervisor.testing import run, run_job
from tests.support.pages import examples


@dataclass
class Address:
    street: str


@dataclass
class Order:
    id: int
    day: date
    to: Address | None = None
    tags: list[str] = field(default_factory=list)


class Model(BaseModel):
    id: int = Field(gt=0)
    text: str = ""


class Entry(TypedDict):
    id: int
    text: NotRequired[str]


@handler("batch.orders", batch=10)
async def orders(items: Batch[Order]) -> None: ...


@handler("batch.models", batch=10)
def models(items: Batch[Model]) -> None: ...


@handler("batch.entries", batch=10)
def entries(items: Batch[Entry]) -> None: ...


@handler("batch.anything", batch=10)
def anything(items: Batch[dict[str, int]]) -> None: ...


@pytest.mark.parametrize(
    ("which", "item", "payload"),
    [
        (anything, {"a": 1}, {"a": 1}),
        (
            orders,
            Order(7, date(2026, 1, 2), Address("Elm")),
            {"id": 7, "day": "2026-01-02", "to": {"street": "Elm"}, "tags": []},
        ),
        (models, Model(id=7), {"id": 7, "text": ""}),
        (entries, {"id": 7}, {"id": 7}),
    ],
)
def test_an_item_is_the_payload_and_comes_back_equal(which, item, payload) -> None:
    assert json.loads(which.encode(item)) == payload
    assert (
        json.loads(which.from_payload(payload).payload_json) == payload
    )  # a job that is added by the name of its kind
    [back] = which.bind(which.encode(item))["items"]
    assert back == item


def test_an_invalid_item_is_named() -> None:
    for payload, reason in (
        ({"id": "x", "day": "2026-01-02"}, r"payload\.id: does not fit"),
        ({"id": 1}, r"payload\.day: is missing"),
        ({"id": 1, "day": "2026-01-02", "more": 1}, r"payload\.more: is not a parameter"),
        ({"id": 1, "day": "2026-01-02", "to": {}}, r"payload\.to\S*: is missing"),
    ):
        with pytest.raises(InvalidJob, match=reason):
            orders.from_payload(payload)
    with pytest.raises(InvalidJob, match=r"payload\.id"):
        models.from_payload({"id": 0})
    with pytest.raises(InvalidJob, match="takes one item by position"):
        orders.encode(id=7)
    with pytest.raises(PayloadInvalid, match=r"'batch.orders': day \(missing\)"):
        orders.bind('{"id": 1}')
    with pytest.raises(UnknownArguments, match="more"):  # a newer release may know it
        orders.bind('{"id": 1, "day": "2026-01-02", "more": 1}')


def test_an_invalid_batch_handler_is_refused_at_import() -> None:
    def one(items: Batch[Order]) -> None: ...
    def plain(items: list[Order]) -> None: ...
    def two(job: Job, items: Batch[Order]) -> None: ...
    def numbers(items: Batch[int]) -> None: ...

    for function, size, reason in (
        (one, 0, "from 1 to 1,000"),
        (one, True, "from 1 to 1,000"),
        (one, None, "batch="),
        (plain, 5, "takes one parameter"),
        (two, 5, "takes one parameter"),
        (numbers, 5, r"Batch\[int\]: an item must be"),
    ):
        with pytest.raises(InvalidHandler, match=reason):
            handler("batch.refused", batch=size)(function)


def test_a_run_in_a_test_is_a_call_for_one_job() -> None:
    answers: list[Any] = [None]

    @handler("batch.answers", batch=10, result_for=60)
    def answering(items: Batch[Entry]) -> list[int | Exception]:
        assert [job.id for job in items.jobs] == [0]
        return answers

    for answer, event in ([7], "done"), ([Retry(5)], "failed"), ([ValueError("bad")], "failed"), ([1, 2], "failed"):
        answers[:] = answer
        assert run(answering, {"id": 1}).event == event
    answers[:] = ["seven"]
    assert run(answering, {"id": 1}).reason == "result"

    @handler("batch.steps", batch=10)
    def stepping(items: Batch[Entry]) -> None:
        items.jobs[0].sleep("a while", 60)

    assert "a batch handler cannot use steps or job.restart" in run(stepping, {"id": 1}).error
    assert run_job(stepping.new_job({"id": 1}), cancel=True).status == "cancelled"


def test_the_example_of_the_page_works_as_it_is_printed() -> None:
    [application] = examples("batches.md", __file__)

    async def write_to_index(texts: dict[int, str]) -> set[int]:
        return {id_ for id_, text in texts.items() if not text}

    names: dict[str, Any] = {"__name__": "page", "write_to_index": write_to_index}
    exec(application.code, names)
    assert run(names["update"], names["Document"](7, "text")).status == "done"
    assert run(names["update"], names["Document"](7)).due_in_s == 60


def test_a_batch_handler_may_take_values_of_start_hooks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hooks(), "life", [])

    @on_worker_start
    def prefix() -> str:
        return "made"

    seen = []

    @handler("batch.hooked", batch=10)
    def hooked(items: Batch[Entry], text: str = prefix.provided) -> None:
        seen.append(text)

    assert run(hooked, {"id": 1}).status == "done"
    assert seen == ["made"]
