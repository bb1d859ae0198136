"""Runs of one worker share their statements, and each gets its own answer."""

import asyncio
import random
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from supervisor import send, signal, signal_many
from supervisor.core.db.connections.link import Link
from supervisor.core.db.statements import channel
from supervisor.errors import InvalidJob, InvalidStep, LeaseLost
from supervisor.workflows.queries.steps import StepNote, StoredStep, Wait
from supervisor.workflows.worker import step_store
from supervisor.workflows.worker.step_store import StepStore
from tests.support.jobs import enqueue
from tests.support.queue import Holder


class CountingLink(Link):
    calls = 0

    async def call(self, work):
        self.calls += 1
        return await super().call(work)


@asynccontextmanager
async def held(db, count):
    holder = Holder(db)
    for _ in range(count):
        enqueue(db, "k")
    runs = [
        SimpleNamespace(job=SimpleNamespace(id=one.id, kind="k"), key=(one.id, one.token), lost=False, stop_reason=None)
        for one in holder.claim(count).jobs
    ]
    link = CountingLink(db.conninfo, name="test", statement_timeout_s=30, connect_timeout_s=30)
    try:
        yield StepStore(link, db.schema, lambda: holder.session), runs, link
    finally:
        await link.close()


def waits_of(run, count):
    return [Wait("w", n, 2 + n, "signal", signal=f"{run.job.id}:{n}") for n in range(count)]


@pytest.mark.parametrize("seed", range(3))
async def test_each_run_gets_its_own_answers_from_three_statements(db, seed):
    chance = random.Random(seed)
    async with held(db, 20) as (store, runs, link):
        chance.shuffle(runs)
        waits = [waits_of(run, chance.randrange(4)) for run in runs]
        sent = {wait.signal: chance.randrange(1000) for own in waits for wait in own if chance.random() < 0.5}
        signal_many(db.connect(), sent)

        async def ask(run, own):
            note = StepNote(*run.key, StoredStep("s", 1, 1, "step", "done", str(run.job.id), 0))
            _, answers, steps = await asyncio.gather(store.store(run, [note]), store.wait(run, own), store.load(run))
            values = [str(sent[wait.signal]) if wait.signal in sent else None for wait in own]
            assert [answer.value for answer in answers] == values
            assert [step.value for step in steps] == [str(run.job.id), *values]

        await asyncio.gather(*map(ask, runs, waits, strict=True))
        assert link.calls == 3


@pytest.mark.parametrize("seed", range(3))
async def test_runs_that_wait_together_each_get_their_own_first_message_of_each_topic(db, seed):
    chance, conn = random.Random(seed), db.connect()
    async with held(db, 20) as (store, runs, link):
        first = {}
        for value in range(50):
            job, topic = chance.choice(runs).job.id, chance.choice("ab")
            send(conn, job, topic, value)
            first.setdefault((job, topic), str(value))
        waits = [Wait("a", 1, 1, "message"), Wait("b", 1, 2, "message"), Wait("a", 2, 3, "message")]
        for run, answers in zip(runs, await asyncio.gather(*(store.wait(run, waits) for run in runs)), strict=True):
            assert [one.value for one in answers] == [first.get((run.job.id, "a")), first.get((run.job.id, "b")), None]
        assert link.calls == 1


async def test_a_finished_step_is_sent_after_one_turn_for_others(db):
    async with held(db, 1) as (store, [run], link):
        note = StepNote(*run.key, StoredStep("s", 1, 1, "step", "done", "1", 0))
        storing = asyncio.create_task(store.store(run, [note]))
        for _ in ("it asks", "the sender begins", "others have joined"):
            await asyncio.sleep(0)
        calls = link.calls
        await storing
        assert calls == 1


@pytest.mark.parametrize(("give_way_s", "ends"), [(3600, ["steps", "wait"]), (0, ["wait", "steps"])])
async def test_a_wait_gives_way_to_finished_steps_for_a_limited_time(db, monkeypatch, give_way_s, ends):
    monkeypatch.setattr(step_store, "_GIVE_WAY_S", give_way_s)
    async with held(db, 2) as (store, [waiting, busy], link):
        ended = []

        async def wait(run):
            await store.wait(run, waits_of(run, 1))
            ended.append("wait")

        async def steps_and_wait():
            for number in range(3):
                await store.store(busy, [StepNote(*busy.key, StoredStep("s", number, 1, "step", "done", "1", 0))])
            ended.append("steps")
            for _ in range(2):  # as the conductor does
                await asyncio.sleep(0)
            await store.wait(busy, waits_of(busy, 1))

        await asyncio.gather(wait(waiting), steps_and_wait())
        assert (ended, link.calls) == (ends, 4 if give_way_s else 5)


async def test_large_values_are_spread_over_statements(db, monkeypatch):
    monkeypatch.setattr(step_store, "_MAX_BATCH_CHARS", 4)
    async with held(db, 4) as (store, runs, link):
        steps = [StoredStep("s", 1, 1, "step", "done", value, 0) for value in ("12", "34", "56789", "0")]
        await asyncio.gather(
            *(store.store(run, [StepNote(*run.key, step)]) for run, step in zip(runs, steps, strict=True))
        )
        assert (link.calls, db.value("select count(*)::int from supervisor.step")) == (3, 4)


async def test_a_run_that_is_lost_or_refused_harms_no_other(db):
    async with held(db, 3) as (store, runs, _):
        lost, refused, fine = (run.job.id for run in runs)
        db.execute("update supervisor.job set claims = claims + 1 where id = %s", [lost])
        db.execute(f"alter table supervisor.step add check (job_id <> {refused})")
        ends = await asyncio.gather(*(store.wait(run, waits_of(run, 1)) for run in runs), return_exceptions=True)
        assert [*map(type, ends)] == [LeaseLost, InvalidStep, list]
        assert db.rows("select job_id from supervisor.step") == [(fine,)]


async def test_a_run_gives_up_only_its_own_waits(db):
    async with held(db, 2) as (store, runs, _):
        for counts in ((2, 2), (1, 2)):
            await asyncio.gather(*map(store.wait, runs, map(waits_of, runs, counts, strict=True), strict=True))
        assert db.rows("select job_id, number from supervisor.step where state = 'woken'") == [(runs[0].job.id, 1)]


def test_signals_in_bulk_equal_single_ones_and_notify_once(db):
    conn, ear = db.connect(), db.connect()
    odd = {"NULL": None, 'a "b", {c} \\': 'd "e" \\', " é ": {"ok": [1.5, True]}}
    signal(conn, "old", 1)
    db.execute("insert into supervisor.waiting (parent) values (1)")
    ear.execute(f'listen "{channel(db.schema)}"')
    assert signal_many(conn, {**odd, "old": 2}) == set(odd)
    assert signal_many(conn, {}) == set()
    for wrong in ({"new": 1, "": 2}, {"new": 1, "bad": object()}, ["new"]):
        with pytest.raises(InvalidJob):
            signal_many(conn, wrong)
    assert dict(db.rows("select name, value from supervisor.signal")) == {**odd, "old": 1}
    conn.execute("select pg_notify(%s, 'end')", [channel(db.schema)])
    assert [one.payload == "end" for one in ear.notifies(timeout=30, stop_after=2)] == [False, True]
