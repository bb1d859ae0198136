"""A replay that is known to be wrong stops, and so does an effect that each replay would repeat."""

import logging
from functools import partial
from types import SimpleNamespace
from unittest import mock

import pytest
from celery.result import AsyncResult

from supervisor import (
    AsyncJob,
    Cancel,
    Job,
    Reject,
    SyncJob,
    enqueue,
    handler,
    middleware,
    publish,
    send,
    signal,
    workflow,
)
from supervisor.core.model.handler import _registry
from supervisor.core.model.hooks import hooks
from tests.workflows.stage import db, shared_dbs, stage  # noqa: F401

# ruff: noqa: F811 - the fixtures


def deploy(stage, declare, function, **options):
    """Replace the handler of the stage's job."""
    kind = stage._column("kind")
    del _registry[kind]
    declare(kind, **options)(function)


@pytest.mark.parametrize("declare", [workflow, handler])
@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("ending", [None, Cancel, Reject])
def test_a_replay_that_ends_before_its_first_step_is_dead(stage, declare, is_async, ending):
    def end() -> None:
        if ending is not None:
            raise ending("the order is not new")

    def flow(job: SyncJob) -> None:
        if stage.effects:
            return end()
        job.step("charge", stage.do, "charged")
        job.wait_for("approval")

    async def async_flow(job: AsyncJob) -> None:
        if stage.effects:
            return end()
        await job.step("charge", stage.do, "charged")
        await job.wait_for("approval")

    error = stage.start(async_flow if is_async else flow, declare=declare).signal("approval").error("step")
    assert "step 'charge'" in error
    assert "read that in a step" in error


def test_the_compensations_of_a_replay_that_ended_early_are_held(stage):
    def refund(payment: str | None) -> None:
        stage.do("refunded")

    def charge() -> str:
        return stage.do("charged")

    def flow(job: SyncJob) -> None:
        if not stage.effects:
            job.step("charge", charge)
            job.wait_for("approval")

    stage.start(flow, declare=workflow, compensate={"charge": refund}).signal("approval").go(3600).error("step")
    assert stage.effects == ["charged"]


def test_a_replay_that_returns_between_its_steps_is_dead(stage):
    def flow(job: SyncJob) -> None:
        job.step("load", int)
        if not stage.effects:
            job.step("charge", stage.do, "charged")
            job.wait_for("approval")

    assert "the replay did not reach it" in stage.start(flow, declare=workflow).signal("approval").error("step")


def test_a_retry_may_return_without_the_step_that_failed(stage):
    fail = stage.failing(1)

    async def flow(job: AsyncJob) -> None:
        if not stage.effects:
            await job.step("charge", fail, "charge")

    assert stage.play(flow, declare=workflow).done() == ["charge failed"]


EFFECTS = {
    "enqueue": (lambda conn, job: enqueue(conn, "other", queue="unserved"), "job where kind = 'other'"),
    "signal": (lambda conn, job: signal(conn, "other"), "signal"),
    "send": (lambda conn, job: send(conn, job.id, "other", 1), "message"),
    "publish": (lambda conn, job: publish(conn, "other"), "outbox"),
}


@pytest.mark.parametrize("name", EFFECTS)
@pytest.mark.parametrize("place", ["workflow", "caught", "branch", "step"])
def test_an_effect_is_refused_outside_a_step_before_it_acts(stage, name, place):
    call, rows = EFFECTS[name]

    def act(job: Job) -> None:
        call(stage.conn, job)

    def flow(job: SyncJob) -> None:
        if place == "step":
            job.step("act", act, job)
        elif place == "branch":
            job.spawn("act", act, job).result()
        else:
            try:
                act(job)
            except Exception:
                if place != "caught":
                    raise
        job.wait_for("never")

    stage.start(flow, declare=workflow)
    assert stage.conn.execute(f"select count(*) from supervisor.{rows}").fetchone() == (int(place == "step"),)
    if place != "step":
        assert "called outside a step" in stage.error("step")


@pytest.mark.filterwarnings("ignore::supervisor.errors.WorkflowWarning")
def test_middleware_and_log_handlers_may_enqueue(stage, monkeypatch):
    class Audit(logging.Handler):
        def emit(self, record):
            enqueue(stage.conn, "audit", queue="unserved", in_=3600)

    monkeypatch.setattr(hooks(), "around", [])
    logger = logging.getLogger("shop.audit")
    monkeypatch.setattr(logger, "handlers", [Audit()])

    @middleware
    def audit(job: Job):
        enqueue(stage.conn, "audit", queue="unserved", in_=3600)
        yield
        enqueue(stage.conn, "audit", queue="unserved", in_=3600)

    def flow(job: SyncJob) -> None:
        logger.error("begun")
        job.step("charge", stage.do, "charged")

    assert stage.start(flow, declare=workflow).done() == ["charged"]
    assert stage.conn.execute("select count(*) from supervisor.job where kind = 'audit'").fetchone() == (3,)


@pytest.mark.parametrize("takes_job", [False, True])
def test_a_plain_handler_leaves_a_job_that_a_workflow_has_begun(stage, takes_job):
    def flow(job: SyncJob) -> None:
        job.step("charge", stage.do, "charged")
        job.wait_for("approval")
        job.step("ship", stage.do, "shipped")

    def plain() -> None:
        stage.do("charged")

    def with_job(job: Job) -> None:
        SimpleNamespace(step=lambda _: stage.do("charged")).step(job)

    stage.start(flow, declare=workflow)
    deploy(stage, handler, with_job if takes_job else plain)
    stage.signal("approval")
    assert (stage.status, stage._column("attempts"), stage.effects) == ("queued", 0, ["charged"])
    assert "has recorded steps" in stage._column("last_error")

    deploy(stage, *([handler, flow] if takes_job else [workflow, flow]), **{"steps": True} if takes_job else {})
    assert stage.finish().done() == ["charged", "shipped"]


def charge(*args, **keywords) -> str:
    return "paid"


BEFORE_AND_AFTER = {
    "first": (lambda job: (charge, 7), lambda job: (charge, job, 7)),
    "last": (lambda job: (charge, 7, [8]), lambda job: (charge, 7, [8], job)),
    "only": (lambda job: (charge,), lambda job: (charge, job)),
    "removed": (lambda job: (charge, job, 7), lambda job: (charge, 7)),
    "bound": (lambda job: (partial(charge, 7, unit="EUR"),), lambda job: (partial(charge, job, 7, unit="EUR"),)),
    "keyword": (lambda job: (partial(charge, unit="EUR"),), lambda job: (partial(charge, job=job, unit="EUR"),)),
}


def paying(arguments):
    def flow(job: SyncJob) -> None:
        job.step("charge", *arguments(job))
        job.wait_for("approval")

    return flow


@pytest.mark.parametrize("change", BEFORE_AND_AFTER)
def test_job_can_be_added_to_the_arguments_of_a_recorded_step(stage, change):
    before, after = BEFORE_AND_AFTER[change]
    stage.start(paying(before), declare=workflow)
    deploy(stage, workflow, paying(after))
    assert stage.signal("approval").status == "done"


@pytest.mark.parametrize("after", [lambda job: (partial(charge, 1), job, 8), lambda job: (partial(charge, job, 2), 7)])
def test_other_data_is_still_noticed_beside_job(stage, after):
    stage.start(paying(lambda job: (partial(charge, 1), 7)), declare=workflow)
    deploy(stage, workflow, paying(after))
    assert "different arguments" in stage.signal("approval").error("step")


def test_stop_iteration_fails_a_synchronous_step(stage):
    def first() -> int:
        return next(iter(()))

    async def flow(job: AsyncJob) -> None:
        await job.step("first", first, timeout=20)

    assert "the function raised StopIteration" in stage.play(flow, declare=workflow, max_attempts=1).error("attempts")


def test_the_delay_of_a_celery_task_can_be_a_step(stage):
    def delay():
        return AsyncResult("7-a", backend=mock.Mock(), app=mock.Mock())

    def flow(job: SyncJob) -> str:
        return job.step("send", delay)

    assert stage.play(flow, declare=workflow).result == "7-a"
