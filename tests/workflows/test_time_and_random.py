"""job.now(), job.uuid() and job.random()."""

import time
from datetime import UTC, datetime, timedelta

import pytest

from supervisor import Job
from tests.db.shared import shares_db
from tests.workflows.stage import DAY, db, key, shared_dbs, stage, turned  # noqa: F401

pytestmark = shares_db
# ruff: noqa: F811 - the fixtures


@pytest.mark.parametrize("branches", [0, 3])
def test_time_and_random_values_are_the_same_in_each_replay(stage, branches):
    seen, fails, before = {}, stage.failing(2), datetime.now(UTC)

    async def order(job: Job):
        async def one(who):
            for turn in range(3):
                for nth in range(2):
                    seen.setdefault((who, turn, nth), set()).add((await job.now(), job.uuid(), job.random()))
                await (job.sleep("rest", DAY) if turn else job.step("try", fails, who))

        await (job.wait_all([job.spawn("one", one, who) for who in range(branches)]) if branches else one(0))

    stage.play(order).done()
    assert {len(values) for values in seen.values()} == {1}
    times, ids, numbers = zip(*(values.pop() for values in seen.values()), strict=True)
    assert len(set(ids)) == len(set(numbers)) == len(seen)
    assert min(times) >= before
    assert all(0 <= number < 1 for number in numbers)


def test_a_reading_right_after_a_step_writes_nothing_and_a_later_one_moves_on(stage, monkeypatch):
    clock, seen = [time.time()], set()
    monkeypatch.setattr(time, "time", lambda: clock[0])

    def order(job: Job):
        job.step("first", int)
        soon = job.now()
        job.step("second", int)
        clock[0] += 60
        seen.add((soon, job.now()))
        job.wait_for("go")

    assert stage.start(order).conn.execute("select count(*) from supervisor.step").fetchone() == (4,)
    stage.signal("go").done()
    [(soon, late)] = seen
    assert round((late - soon).total_seconds()) == 60


def test_in_a_test_the_clock_moves_with_the_waits(stage):
    async def remind(job: Job):
        deadline = await job.now() + timedelta(days=2.5)
        while await job.now() < deadline:
            await job.step("remind", stage.do, "remind")
            await job.sleep("rest", DAY)

    assert len(stage.play(remind).done()) == 3


def test_values_of_an_item_or_inside_a_step_depend_on_no_order(stage):
    seen = set()

    async def order(job: Job):
        def call():
            seen.add(job.uuid())
            if job.token == 1:
                raise OSError("no answer")

        for item in turned(job, "ab", "ba"):
            seen.add((item, job.uuid(item=item), await job.now(item=item)))
        await job.step("call", call)
        seen.add(job.uuid())
        await job.sleep("rest", DAY)

    stage.play(order).done()
    assert len(seen) == 4


def test_the_time_after_a_loop_does_not_depend_on_the_order_of_its_items(stage):
    seen = set()

    def order(job: Job):
        for item in turned(job, "ab", "ba"):
            job.step("charge", int, item=item)
        seen.add(job.now())
        job.sleep("rest", DAY)

    stage.play(order).done()
    assert len(seen) == 1


def test_a_reading_right_after_a_transaction_writes_nothing(stage, monkeypatch):
    clock, seen = [time.time()], set()
    monkeypatch.setattr(time, "time", lambda: clock[0])

    def order(job: Job):
        job.step_transaction("book", lambda conn: None)
        seen.add(job.now())
        clock[0] += 60
        job.wait_for("go")

    assert stage.start(order).conn.execute("select from supervisor.step").rowcount == 2
    stage.signal("go").done()
    assert len(seen) == 1
