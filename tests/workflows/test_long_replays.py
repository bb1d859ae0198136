"""A long replay neither waits for the other jobs of its event loop at each step, nor keeps them waiting."""

import asyncio

import pytest

from supervisor import Job
from supervisor.workflows.branches.conductor import Conductor
from supervisor.workflows.calls import caller
from tests.db.shared import shares_db
from tests.workflows.stage import db, shared_dbs, stage  # noqa: F401

# ruff: noqa: F811 - the fixtures

ROUNDS = 10


@shares_db
@pytest.mark.parametrize("is_async", [False, True])
def test_recorded_results_do_not_wait_for_the_event_loop(stage, is_async, monkeypatch):
    def plain(job: Job):
        for number in range(ROUNDS):
            job.step("load", stage.do, number)
            job.sleep("pause", 60)
        job.wait_for("go")

    async def awaiting(job: Job):
        for number in range(ROUNDS):
            await job.step("load", stage.do, number)
            await job.sleep("pause", 60)
        await job.wait_for("go")

    stage.play(awaiting if is_async else plain)
    ask, asked = Conductor.ask, []
    monkeypatch.setattr(Conductor, "ask", lambda self, call: asked.append(call.name) or ask(self, call))
    assert len(stage.signal("go").done()) == ROUNDS
    assert asked in (["go"], ["load", "go"])  # the first call may have to read the steps


@shares_db
def test_a_long_replay_lets_other_work_use_the_event_loop(stage, monkeypatch):
    monkeypatch.setattr(caller, "_CALLS_PER_YIELD", 4)
    turns = []

    async def work(job: Job):
        turns.clear()
        for number in range(ROUNDS):
            await job.step("load", stage.do, number)
            if number == 1:
                asyncio.get_running_loop().call_soon(turns.append, number)
        count = len(turns)
        await job.wait_for("go")
        await job.step("count", stage.do, count)

    assert stage.play(work).signal("go").done()[-1] == "1"
