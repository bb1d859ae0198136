"""A handler without branches starts and stores nothing wrong if it is disturbed while a statement is in flight."""

import asyncio
from contextlib import suppress
from datetime import date
from itertools import product

import pytest

from supervisor import Job
from supervisor.core.model.changes import WORKFLOW_STEP, _change, _has_same_plain_types
from supervisor.errors import LeaseLost
from supervisor.service.inline.job_services import ConnectionStore
from supervisor.workflows.journal.keys import Keys, Use
from tests.db.shared import shares_db
from tests.support.executors import claimed
from tests.workflows.stage import DAY, Stage, db, shared_dbs, stage  # noqa: F401

# ruff: noqa: F811 - the fixtures


def during(monkeypatch, statement, event):
    """Await *event* with the run while the store's first *statement* is in flight."""
    send, events = getattr(ConnectionStore, statement), [event]

    async def disturbed(self, run, *args):
        if events:
            await events.pop()(run)
        return await send(self, run, *args)

    monkeypatch.setattr(ConnectionStore, statement, disturbed)


def not_found(*args):
    return None


@shares_db
def test_a_replay_without_recorded_steps_calls_its_step(stage):
    async def work(job: Job):
        if job.attempt == 1:
            raise ValueError
        await job.step("charge", stage.do, "charge")

    assert stage.play(work).done() == ["charge"]


@shares_db
def test_a_handler_with_tasks_but_without_steps_stores_nothing(stage, monkeypatch):
    async def crawl(job: Job):
        async with asyncio.timeout(60):
            await asyncio.gather(asyncio.sleep(0), asyncio.to_thread(int))
        if job.token == 1:
            raise OSError("not now")

    monkeypatch.setattr(ConnectionStore, "store", None)
    assert stage.play(crawl).events == ["failed", "done"]


@shares_db
@pytest.mark.parametrize("statement", ["store", "load"])
def test_no_step_starts_if_the_lease_is_lost_before_it(stage, statement, monkeypatch):
    async def lose(run):
        raise LeaseLost(run.job.id)

    async def work(job: Job):
        if statement == "load" and job.token == 1:
            raise ValueError
        with suppress(Exception):
            await job.step("charge", stage.do, "charge", job.token, find=not_found)

    during(monkeypatch, statement, lose)
    assert stage.play(work).done() == ["charge 2" if statement == "store" else "charge 3"]


@shares_db
def test_a_step_does_not_start_if_its_run_is_stopped_while_it_is_announced(stage, monkeypatch):
    async def stop(run):
        run.stop_reason = "drain"  # as for a thread, which cannot be cancelled

    def work(job: Job):
        job.step("charge", lambda: stage.do("charge", job.token), find=not_found, find_after=0)

    during(monkeypatch, "store", stop)
    assert stage.play(work).done() == ["charge 2"]


@shares_db
def test_a_task_that_calls_a_step_during_a_wait_is_refused(stage, monkeypatch):
    async def work(job: Job):
        async def mail():
            await job.step("mail", stage.do, "mail")

        async def call_step(run):
            await asyncio.gather(mail(), return_exceptions=True)

        during(monkeypatch, "wait", call_step)
        await job.wait_for("approval")

    assert "job.spawn" in stage.start(work).error("step")
    assert stage.effects == []


@shares_db
def test_a_wait_that_is_cancelled_while_it_is_stored_does_not_suspend_the_job(stage, monkeypatch):
    async def work(job: Job):
        async def cancel(run):
            task.cancel()

        task = asyncio.current_task()
        during(monkeypatch, "wait", cancel)
        with suppress(asyncio.CancelledError):
            await job.wait_for("approval")
        task.uncancel()
        await job.step("mail", stage.do, "mail")

    assert "job.timeout" in stage.start(work).error("step")
    assert stage.effects == []


def test_the_key_of_a_step_without_an_item_is_the_one_that_the_general_rules_choose():
    keys = Keys(claimed(7, "order"))
    for branch, turn in [("", 1), ("", 2), ("/bill#1", 1), ("", 1)]:
        use = Use("charge", turn, None, branch, turn)
        assert keys._choose(use) == keys.take(*use)


def test_plain_data_skips_only_checks_that_would_find_nothing():
    scalars = [None, True, 1, 1.0, "1", date(2020, 1, 1), (1,)]
    values = [*scalars, *([one] for one in scalars), *({"a": [one]} for one in scalars), {1: 1}, {"1": 1}, [], {}]
    plain = [pair for pair in product(values, values) if _has_same_plain_types(*pair)]
    assert len(plain) == 3 * 5 + 4
    assert not any(_change(*pair, WORKFLOW_STEP, None) for pair in plain)
