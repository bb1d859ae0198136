"""Handlers and steps may use `type` statements, type parameters and frozendict."""

from typing import Any

from supervisor import Batch, SyncJob, handler, workflow
from supervisor.core.model.batch import _read_batch
from supervisor.testing import run
from tests.support.registry import own_registry  # noqa: F401

type OurJob = SyncJob
type Row = dict[str, int]
type Rows = Batch[Row]


def test_an_alias_may_name_the_job():
    seen = []

    @handler("syntax.job")
    def work(job: OurJob, number: int) -> None:
        seen.append((job.kind, number))

    assert (run(work, number=1).status, seen) == ("done", [("syntax.job", 1)])


def test_aliases_may_name_a_batch_and_its_item():
    def work(rows: Rows) -> None: ...

    assert _read_batch("syntax.batch", work, 3).parameter == "rows"


def test_a_quoted_return_type_may_be_a_type_parameter():
    def same[T](value: T) -> "T":  # noqa: UP037 - as under `from __future__ import annotations`
        return value

    @workflow("syntax.generic")
    def work(job: SyncJob) -> None:
        assert job.step("same", same, 1) == 1

    assert run(work).status == "done"


def test_a_tuple_in_a_frozendict_does_not_silently_become_a_list():
    def pair() -> frozendict[str, Any]:
        return frozendict(pair=(1, 2))

    @workflow("syntax.frozen")
    def work(job: SyncJob) -> None:
        job.step("pair", pair)

    outcome = run(work)
    assert (outcome.status, "tuple" in outcome.error) == ("dead", True)
