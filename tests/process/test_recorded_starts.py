"""A job whose handler has `max_crashes=0` is prefetched, but starts only after the database has recorded its start."""

import time
from contextlib import asynccontextmanager

import pytest

from supervisor import cancel_jobs, enqueue
from supervisor.service.worker.state.claim_size import Capacity
from tests.process.recorded_handlers import may_end, starts
from tests.support import inside
from tests.support.proxy import Proxy
from tests.support.queue import Holder, close_session, lose, stored
from tests.support.waiting import wait_until_async

KIND = "r.once"
RELEASED, DEAD = ("released", "queued"), ("crashed", "dead")


def add(db, count, kind=KIND, **payload):
    conn = db.connect()
    return [enqueue(conn, kind, payload, max_crashes=0).id for _ in range(count)]


def recording(db):
    holder = Holder(db)
    db.execute("select supervisor.declare_recorded_kinds(%s, %s)", [holder.session, [KIND]])
    return holder


def record(db, holder, *jobs):
    arguments = [holder.session, [job.id for job in jobs], [job.token for job in jobs]]
    return db.value("select array(select supervisor.record_starts(%s, %s::bigint[], %s::bigint[]))", arguments)


def test_a_lost_machine_costs_only_the_jobs_that_may_have_started(db):
    [single, without_slot, recorded, waiting], [undeclared] = add(db, 4), add(db, 1, "other")
    holder = recording(db)
    holder.claim(1, slots=1)
    holder.claim(1, slots=0)
    assert record(db, holder, holder.claim(3, slots=2).jobs[0]) == [recorded]
    assert lose(db, holder) == {
        **dict.fromkeys([single, recorded, undeclared], DEAD),
        **dict.fromkeys([without_slot, waiting], RELEASED),
    }
    assert [stored(db, waiting)[name] for name in ("attempts", "crashes", "last_error")] == [0, 0, None]


def test_any_job_of_an_earlier_releases_worker_may_have_started(db):
    ids, newer, older = add(db, 2), recording(db), Holder(db)
    newer.settle(newer.claim(2).jobs, "released")
    older.claim(2, slots=0)
    assert lose(db, older) == dict.fromkeys(ids, DEAD)


def test_a_record_needs_the_token_an_open_session_and_a_job_that_is_not_cancelled(db):
    add(db, 3)
    holder = recording(db)
    stale, cancelled, good = holder.claim(3).jobs
    cancel_jobs(db.connect(), cancelled.id)
    for _ in range(2):
        assert record(db, holder, stale._replace(token=0), cancelled, good) == [good.id]
    assert record(db, recording(db), good) == []
    close_session(holder.conn, holder.session)
    assert record(db, holder, good) == []


@asynccontextmanager
async def worker(conninfo, **settings):
    starts.clear()
    may_end.clear()
    async with inside.worker(conninfo, frozenset({KIND}), **{"prefetch": 5, "pacing": False} | settings) as running:
        yield running


@pytest.fixture
def prefetching(monkeypatch):
    """The first claim prefetches, however slow the machine is."""
    monkeypatch.setattr(Capacity, "expect_long_jobs", lambda _: None)


def held(db):
    return dict(db.rows("select id, had_slot from supervisor.job where lease is not null"))


async def test_nothing_is_prefetched_before_jobs_are_known_to_be_short(db):
    ids = add(db, 5, holds=True)
    async with worker(db.conninfo, concurrency=2):
        await wait_until_async(lambda: len(starts) == 2)
        assert held(db) == dict.fromkeys(ids[:2], True)
        may_end.update(ids)


async def test_only_jobs_with_a_slot_are_recorded_and_a_cancelled_one_never_starts(db, prefetching):
    first, second, cancelled, last = ids = add(db, 4, holds=True)
    async with worker(db.conninfo, concurrency=2):
        await wait_until_async(lambda: len(starts) == 2)
        assert held(db) == {first: True, second: True, cancelled: False, last: False}
        cancel_jobs(db.connect(), cancelled)  # no parent tells this worker
        may_end.update(ids)
        await wait_until_async(lambda: db.statuses() == {"done": 3, "cancelled": 1})
    assert starts == [first, second, last]


async def test_a_job_starts_only_after_a_reply_and_then_once(db, prefetching):
    ids, attempts = add(db, 3), []

    def lose_records(sql):
        if "record_starts" not in sql:
            return None
        attempts.append(len(starts))
        return "record_starts" if len(attempts) <= 2 else None

    with Proxy(db.conninfo) as proxy:
        proxy.lose(lose_records)
        async with worker(proxy.conninfo, concurrency=1):
            await wait_until_async(lambda: db.statuses() == {"done": 3})
    assert (attempts, starts) == ([0, 0, 0, 1, 2], ids)


async def test_waiting_jobs_survive_a_lost_machine_after_a_move_to_another_session(db, prefetching):
    first, waiting = add(db, 2, holds=True)
    async with worker(db.conninfo, concurrency=1) as running:
        await wait_until_async(lambda: starts)
        await running.session.move([run.key for run in running.executor.jobs.all()])
        holder = Holder(db)
        holder.session = running.session.id
        assert lose(db, holder) == {first: DEAD, waiting: RELEASED}
        assert Holder(db).claim(1).ids == [waiting]
        may_end.add(first)
        await wait_until_async(lambda: waiting in starts or not running.executor.jobs.all())
    assert starts == [first]


async def test_a_failed_attempt_is_retried_as_usual(db, prefetching):
    ids = add(db, 3, fails=True)
    async with worker(db.conninfo, concurrency=1, retry_base_s=0.01) as running:
        await wait_until_async(lambda: running.claim_loop.wake() or db.statuses() == {"done": 3})
    assert sorted(starts) == sorted(2 * ids)


@pytest.mark.parametrize("fails", [False, True])
async def test_the_outcome_of_a_job_is_stored_before_the_next_one_uses_its_slot(db, prefetching, fails):
    """Otherwise a lost machine would make jobs dead that had finished."""
    db.execute("""create table seen (recorded bigint);
        create function count_recorded() returns trigger language plpgsql as $$ begin
            insert into public.seen select count(*) from supervisor.job where lease is not null and had_slot;
            return null;
        end $$;
        create trigger count_recorded after update on supervisor.job execute function count_recorded()""")
    add(db, 30, fails=fails)
    async with worker(db.conninfo, concurrency=1, retry_base_s=600):
        await wait_until_async(lambda: len(starts) >= 30)
    assert db.value("select max(recorded) from seen") == 1


async def test_jobs_that_finish_together_are_acknowledged_before_the_next_ones_are_recorded(db, prefetching):
    """A single job is acknowledged in the statement of the record. Several need a statement before it."""
    ids, held_at_records = add(db, 4, holds=True), []

    def note_records(sql):
        if "record_starts" in sql:
            held_at_records.append(sorted(held(db)))

    with Proxy(db.conninfo) as proxy:
        proxy.lose(note_records)
        async with worker(proxy.conninfo, concurrency=2):
            await wait_until_async(lambda: len(starts) == 2)
            may_end.update(ids[:2])
            time.sleep(0.05)  # blocks the event loop, so that both handlers wake in its next turn
            await wait_until_async(lambda: len(starts) == 4)
            may_end.update(ids)
            await wait_until_async(lambda: db.statuses() == {"done": 4})
    assert held_at_records[-1] == ids[2:]
