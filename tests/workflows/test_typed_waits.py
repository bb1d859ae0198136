"""`type=` on signals and messages: the workflow gets that type, or is dead until an operator repairs the value."""

from datetime import date
from decimal import Decimal
from socket import socket

import pytest
from pydantic import BaseModel, Field

from supervisor import AsyncJob, SyncJob, remove_signal, send, signal, workflow
from tests.db.shared import shares_db
from tests.workflows.stage import db, key, shared_dbs, stage  # noqa: F401

pytestmark = shares_db
# ruff: noqa: F811 - the fixtures


class Review(BaseModel):
    ok: bool
    due: date | None = Field(None, alias="dueOn")


GOOD, BAD = {"ok": True, "dueOn": "2030-01-31"}, {"ok": "a private remark"}
REVIEW = Review(**GOOD)


@pytest.mark.usefixtures("key")
def test_each_wait_returns_its_type_in_every_replay(stage):
    seen = []

    async def review(job: AsyncJob):
        first = await job.wait_for_first(["never", "b"], type=set[Decimal] | None)
        values = await job.wait_for("a", type=Review), first, await job.receive("c", type=list[Review])
        seen.append((*values, await job.receive_until("d", len, type=date), await job.wait_for("e")))
        await job.wait_for("end")

    stage.start(review, declare=workflow)
    send(stage.conn, stage.id, "c", [GOOD])
    send(stage.conn, stage.id, "d", "2030-01-31")
    stage.signal("b", ["1.10"]).signal("a", GOOD).signal("e", GOOD).signal("end").done()
    assert seen == [(REVIEW, ("b", {Decimal("1.10")}), [REVIEW], [REVIEW.due], GOOD)] * 2
    assert seen[0][0].model_fields_set == {"ok", "due"}


def start_saga(stage, wait, is_async):
    def refund(payment: str) -> None:
        stage.do("refund")

    def sync_saga(job: SyncJob):
        job.step("charge", stage.do, "charge")
        try:
            value = wait(job)
        except Exception:
            value = "caught"
        job.step("ship", stage.do, value == REVIEW or value.value == REVIEW)

    async def async_saga(job: AsyncJob):
        await job.step("charge", stage.do, "charge")
        try:
            value = await wait(job)
        except Exception:
            value = "caught"
        await job.step("ship", stage.do, value == REVIEW or value.value == REVIEW)

    stage.start(async_saga if is_async else sync_saga, declare=workflow, compensate={"charge": refund})


def assert_refused(stage):
    error = stage.error("step")
    assert ".ok does not fit" in error
    assert "private" not in error
    assert stage.effects == ["charge"]
    return error


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize(
    ("wait", "step"),
    [
        (lambda job: job.wait_for("review", type=Review), "review"),
        (lambda job: job.wait_for_first(["other", "review"], type=Review), "other"),
    ],
)
def test_a_signal_that_does_not_fit_is_replaced_without_a_compensation(stage, wait, step, is_async):
    start_saga(stage, wait, is_async)
    assert f"--from {step}" in assert_refused(stage.signal("review", BAD)).replace("'", "")
    assert_refused(stage.retry())
    remove_signal(stage.conn, "review")
    signal(stage.conn, "review", GOOD)
    assert stage.retry(from_step=step).done() == ["charge", "True"]


@pytest.mark.parametrize("is_async", [False, True])
def test_a_message_that_does_not_fit_is_discarded_without_a_compensation(stage, is_async):
    start_saga(stage, lambda job: job.receive("review", type=Review), is_async)
    send(stage.conn, stage.id, "review", BAD)
    send(stage.conn, stage.id, "review", GOOD)
    assert "jobs discard" in assert_refused(stage.go())
    discard = "select outcome, step from supervisor.discard_message(%s, (select min(id) from supervisor.message))"
    assert stage.conn.execute(discard, [stage.id]).fetchone() == ("discarded", None)
    assert stage.retry().done() == ["charge", "True"]


def test_a_type_without_a_json_form_is_refused_before_the_wait(stage):
    def waits(job: SyncJob):
        job.wait_for("review", type=socket)

    assert "no JSON form" in stage.start(waits, declare=workflow).error("step")
