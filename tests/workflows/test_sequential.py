"""The shortcuts for a handler without branches store what the conductor's loop stores, also when they are disturbed."""

import asyncio
from contextlib import suppress
from datetime import date
from itertools import product

import pytest

from supervisor import Job, send
from supervisor.core.model.losses import first_loss, first_type_change, is_same_plain_data
from supervisor.errors import LeaseLost, SignalTimeout
from supervisor.service.inline.job_services import ConnectionStore
from supervisor.workflows.branches import sequential
from supervisor.workflows.branches.conductor import Conductor
from supervisor.workflows.journal.keys import Keys, Use
from tests.db.shared import shares_db
from tests.unit.test_executor import claimed
from tests.workflows.stage import DAY, Stage, db, shared_dbs, stage  # noqa: F401

# ruff: noqa: F811 - the fixtures


@pytest.fixture
def loop_turns(monkeypatch):
    """Gets an entry for each action of the conductor's loop."""
    turns, act = [], Conductor._act
    monkeypatch.setattr(Conductor, "_act", lambda self: turns.append(self) or act(self))
    return turns


@pytest.fixture
def sent(monkeypatch):
    """Gets a list for each statement that stores steps or waits. Digests and keys depend on the job's id."""
    statements, store, wait = [], ConnectionStore.store, ConnectionStore.wait

    def shown(step):
        turn, _, code, branch = step.origin.split(" ")
        return step.name, step.number, step.place, step.kind, turn, code, branch, sorted(step.identity)

    def storing(self, run, notes):
        statements.append([(*shown(one.step), *one.step[4:7], *one.step[8:10], one.ran_s is None) for one in notes])
        return store(self, run, notes)

    def waiting(self, run, waits):
        statements.append([(*shown(one), one.signal, one.for_s) for one in waits])
        return wait(self, run, waits)

    monkeypatch.setattr(ConnectionStore, "store", storing)
    monkeypatch.setattr(ConnectionStore, "wait", waiting)
    return statements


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


def ordering(stage, *, is_async):
    """A handler with each type of call that has a shortcut."""
    calls = [
        lambda job: job.step("reserve", stage.do, "reserve"),
        lambda job: job.step("charge", stage.do, "charge", find=not_found),
        lambda job: job.wait_for("approval"),
        lambda job: job.sleep("not at all", 0),
        lambda job: job.receive("note"),
        lambda job: job.sleep("later", DAY),
        lambda job: job.wait_for("never", timeout=DAY),
        lambda job: job.step("ship", stage.do, "ship", item=7),
    ]

    async def on_loop(job: Job):
        values = []
        for call in calls:
            with suppress(SignalTimeout):
                values.append(await call(job))
        return values

    def in_thread(job: Job):
        values = []
        for call in calls:
            with suppress(SignalTimeout):
                values.append(call(job))
        return values

    return on_loop if is_async else in_thread


@shares_db
@pytest.mark.parametrize("is_async", [True, False])
def test_the_shortcuts_send_the_statements_of_the_loop(stage, is_async, sent, loop_turns, monkeypatch):
    def play():
        sent.clear()
        loop_turns.clear()
        one = Stage(stage.conn)
        with stage.conn.transaction(force_rollback=True):
            one.start(ordering(one, is_async=is_async), version=1).signal("approval", "yes")
            send(stage.conn, one.id, "note", "fragile")
            return one.go().finish().result, one.effects, one.events, sent[:]

    short, turns = play(), len(loop_turns)
    monkeypatch.setattr(sequential, "is_sequential", lambda of, call: False)
    assert play() == short
    assert short[0] == ["reserve", "charge", "yes", None, "fragile", None, "ship"]
    assert turns == 0 < len(loop_turns)


@shares_db
def test_a_replay_without_recorded_steps_needs_no_loop(stage, loop_turns):
    async def work(job: Job):
        if job.attempt == 1:
            raise ValueError
        await job.step("charge", stage.do, "charge")

    assert stage.play(work).done() == ["charge"]
    assert loop_turns == []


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
    plain = [pair for pair in product(values, values) if is_same_plain_data(*pair)]
    assert len(plain) == 3 * 5 + 4
    assert not any(first_type_change(*pair) or first_loss(*pair) for pair in plain)
