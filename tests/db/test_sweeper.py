"""The tender, tick by tick: which jobs it recovers and when, and that it leaves all others alone."""

import asyncio
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import psycopg
import pytest

import supervisor.service.parent.maintenance.sweeper as tender_module
from supervisor.core.db.connections.link import DatabaseError
from supervisor.core.db.queries import parent as parent_sql
from supervisor.core.model.claims import Lane, Mark
from supervisor.service.parent.maintenance.sweeper import MAX_IDLE_S, Sweeper, TickReport
from tests.db.shared import shares_db
from tests.db.sweeping import insert_at, tending
from tests.support.database import Database
from tests.support.queue import Holder, close_session, enqueue, expire, stored
from tests.support.upkeep import retain

pytestmark = shares_db

LANE = Lane("default", 0)


def marks(db: Database) -> dict[Lane, tuple[Any, int]]:
    return {Lane(row[0], row[1]): (row[2], row[3]) for row in db.rows("select * from supervisor.lane")}


def set_mark(db: Database, age: str) -> None:
    """Publish a mark for the default lane, so long ago."""
    db.execute(
        "insert into supervisor.lane (queue, priority, mark_at) values ('default', 0, clock_timestamp() - %s::interval)"
        " on conflict (queue, priority) do update set mark_at = excluded.mark_at",
        [age],
    )


async def until(sweeper: Sweeper, fact: Callable[[TickReport], bool], deadline_s: float = 10.0) -> TickReport:
    """Tick until *fact* holds of a report."""
    began = time.monotonic()
    while not fact(report := await sweeper.tick()):
        if time.monotonic() - began > deadline_s:
            pytest.fail(f"not within {deadline_s:g} s of ticks; last: {report}")
        await asyncio.sleep(0.02)
    return report


# -- what it brings back ------------------------------------------------------------------------


@pytest.mark.pg("15", "16", "18")
async def test_a_job_below_the_published_mark_comes_back_to_the_front(db: Database) -> None:
    """However old the job is, the next full sweep moves it right behind the lowest visible job."""
    set_mark(db, "10 min")
    in_sight = insert_at(db, "5 min")
    async with tending(db) as sweeper:
        assert (await sweeper.tick()).moved == 0
        [hidden] = insert_at(db, "1 day")
        await until(sweeper, lambda report: report.moved == 1, 5)
    assert Holder(db).claim(5, marks={LANE: Mark(_text(db), 0)}).ids == [*in_sight, hidden]
    assert db.value("select run_at <= clock_timestamp() from supervisor.job where id = %s", [hidden])


def _text(db: Database) -> str:
    return str(
        db.value("""select to_char(mark_at at time zone 'UTC', 'YYYY-MM-DD HH24:MI:SS.US"+00"') from supervisor.lane""")
    )


async def test_a_job_that_the_mark_passed_in_the_last_seconds_comes_back_with_the_next_tick(db: Database) -> None:
    """The sweep of recent windows does not wait for the full one."""
    set_mark(db, "10 min")
    insert_at(db, "8 s")
    async with tending(db) as sweeper:
        assert (await sweeper.tick()).moved == 0
        sweeper._next_full = float("inf")
        set_mark(db, "3 s")  # as if another supervisor had published it
        assert (await sweeper.tick()).moved == 1
        assert (await sweeper.tick()).moved == 0


async def test_a_lane_that_nobody_announced_is_found(db: Database) -> None:
    for queue in ("z", "a", "mé"):
        insert_at(db, "1 s", queue=queue)
    async with tending(db) as sweeper:
        report = await sweeper.tick()
    assert set(report.lanes) == {Lane("z", 0), Lane("a", 0), Lane("mé", 0)}


async def test_jobs_of_a_reaped_session_are_charged_in_the_same_tick_wherever_they_lie(db: Database) -> None:
    old = insert_at(db, "2 days")
    new = enqueue(db.connect())
    holder = Holder(db)
    assert holder.claim(2).ids == old + new
    async with tending(db) as sweeper:
        assert (await sweeper.tick()).crashed == 0
        expire(db, holder.session)
        report = await sweeper.tick()
    assert (report.reaped, report.crashed) == (["w"], 2)
    assert [stored(db, job)["crashes"] for job in old + new] == [1, 1]


async def test_jobs_of_an_ended_session_go_back_uncharged(db: Database) -> None:
    insert_at(db, "2 days")
    enqueue(db.connect())
    holder = Holder(db)
    assert len(holder.claim(2).jobs) == 2
    close_session(holder.conn, holder.session)
    async with tending(db) as sweeper:
        assert (await sweeper.tick()).released == 2
    assert len(Holder(db).claim(5).jobs) == 2


async def test_many_jobs_below_a_mark_lower_the_mark(db: Database) -> None:
    """Moving each job of a large import to the front would take longer than running them."""
    hidden = {queue: insert_at(db, "1 day", 1500, queue) for queue in ("a", "b")}
    [front] = enqueue(db.connect(), queue="a")
    for queue in ("a", "b"):
        db.execute(
            "insert into supervisor.lane (queue, priority, mark_at) values (%s, 0, now() - interval '1 min')", [queue]
        )
    async with tending(db) as sweeper:
        report = await until(sweeper, lambda report: report.moved > 0)
        moved = report.moved
        for _ in range(5):
            report = await sweeper.tick()
            moved += report.moved
    assert moved <= 1000
    for queue, ids in hidden.items():
        mark = report.lanes[Lane(queue, 0)]
        found = Holder(db).claim(2000, lanes=[Lane(queue, 0)], marks={Lane(queue, 0): mark}).ids
        assert set(found) == {*ids, *([front] if queue == "a" else [])}, "a job is out of sight of new workers"


# -- what it must not do ------------------------------------------------------------------------


async def test_a_clock_that_was_set_back_sends_no_job_into_the_future(db: Database) -> None:
    """An earlier mark now lies an hour ahead. Jobs that were moved up to it would wait for an hour."""
    set_mark(db, "-1 hour")
    due = insert_at(db, "30 s", 3)
    [later] = enqueue(db.connect(), delay="30 min")
    scheduled = stored(db, later)["run_at"]
    async with tending(db) as sweeper:
        for _ in range(3):
            report = await sweeper.tick()
            assert report.lanes[LANE] < Mark("2100")
    assert stored(db, later)["run_at"] == scheduled
    # The mark follows the clock, and workers who start from it see what is due.
    assert db.value("select mark_at <= clock_timestamp() from supervisor.lane")
    assert Holder(db).claim(5, marks={LANE: Mark(_text(db), 0)}, lookback_s=0.25).ids == due


async def test_a_published_mark_never_passes_a_queued_job(db: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tender_module, "_PUBLISH_MS", -1.0)
    first, _ = insert_at(db, "1 min", 2)
    async with tending(db) as sweeper:
        await sweeper.tick()
        assert marks(db)[LANE][1] == first
        holder = Holder(db)
        [held] = holder.claim(1).jobs
        await sweeper.tick()
        assert marks(db)[LANE][1] > first
        holder.settle(held, "released")  # the mark has passed it, so it moves to the mark
    assert sorted(Holder(db).claim(5, marks={LANE: Mark(_text(db), 0)}).ids) == sorted([first, first + 1])


async def test_a_sweeper_spares_the_expired_sessions_of_its_own_living_workers(db: Database) -> None:
    own, other = Holder(db), Holder(db)
    async with tending(db, living=[own.session]) as sweeper:
        expire(db, own.session, other.session)
        await sweeper.tick()
    assert db.rows("select id from supervisor.session where closed_at is null") == [(own.session,)]


async def test_only_one_supervisor_sweeps_and_the_others_learn_the_lanes(db: Database) -> None:
    insert_at(db, "1 s")
    async with tending(db) as one, tending(db) as other, await db.aconnect(autocommit=False) as holder:
        assert (await one.tick()).had_sweep_lock
        assert await parent_sql.try_lock_sweep(holder, db.schema)
        report = await other.tick()
        assert not report.had_sweep_lock
        assert list(report.lanes) == [LANE]
        await holder.rollback()
        assert (await other.tick()).had_sweep_lock


async def test_a_supervisor_that_is_stopped_in_mid_tick_loses_the_lock(db: Database) -> None:
    """Its connection stays open, so otherwise no supervisor would sweep or reap while it is frozen."""
    frozen = await db.aconnect(autocommit=False)
    async with tending(db) as sweeper:
        assert await parent_sql.try_lock_sweep(
            frozen, db.schema, idle_s=3
        )  # long enough for one tick on a busy machine
        assert not (await sweeper.tick()).had_sweep_lock
        await until(sweeper, lambda report: report.had_sweep_lock)
    await frozen.close()


async def test_a_reader_of_the_history_delays_the_drop_and_nothing_else(db: Database) -> None:
    """The tick goes through; the old partition goes when the reader has."""
    db.execute("create table supervisor.history_20200101 partition of supervisor.history"
               " for values from ('2020-01-01+00') to ('2020-01-02+00')")  # fmt: skip
    exists = "select count(*)::int from pg_class where relname = 'history_20200101'"
    reader = db.connect(autocommit=False)
    reader.execute("select count(*) from supervisor.history")
    async with tending(db) as sweeper:
        report = await sweeper.tick()
        assert report.had_sweep_lock
        await retain(db)
        assert db.value(exists) == 1
        reader.rollback()
        await retain(db)
    assert db.value(exists) == 0


async def test_lanes_long_out_of_use_are_forgotten_and_found_again(db: Database) -> None:
    """Every helper table has an age limit."""
    for queue in ("used", "left"):
        insert_at(db, "1 s", queue=queue)
    async with tending(db) as sweeper:
        await sweeper.tick()
        db.execute("delete from supervisor.job where queue = 'left'")
        assert set((await sweeper.tick()).lanes) == {Lane("used", 0), Lane("left", 0)}
        db.execute("update supervisor.lane set seen_at = now() - interval '2 days'")
        sweeper._next_discover = 0.0  # after a slow search for lanes, the next one is due much later
        report = await until(sweeper, lambda report: Lane("left", 0) not in report.lanes)
        assert set(report.lanes) == {Lane("used", 0)}
        insert_at(db, "1 s", queue="left")
        sweeper._next_discover = 0.0
        await until(sweeper, lambda report: Lane("left", 0) in report.lanes)


async def test_two_sweepers_and_concurrent_claims_lose_and_duplicate_no_job(db: Database) -> None:
    """Claims, roll-backs of claims and late commits while two supervisors tick without pause."""
    stop = asyncio.Event()

    async def tick_on(sweeper: Sweeper) -> None:
        while not stop.is_set():
            await sweeper.tick()

    def produce() -> None:
        conn = db.connect(autocommit=False)
        for number in range(60):
            enqueue(conn, 5, queue="q", priority=number % 2)
            (conn.rollback if number % 5 == 0 else conn.commit)()

    def consume(roll_back: bool) -> list[int]:
        holder = Holder(db)
        done: list[int] = []
        holder.conn.autocommit = False
        lanes = [Lane("q", 0), Lane("q", 1)]
        misses = 0
        while misses < 40:
            claim = holder.claim(4, lanes=lanes)
            if roll_back and len(done) % 3 == 0 and claim.jobs:
                holder.conn.rollback()
                misses += 1
                done.append(-1)
                continue
            holder.conn.commit()
            holder.ack(*claim.jobs)
            holder.conn.commit()
            done += claim.ids
            misses += not claim.jobs
        return [job for job in done if job > 0]

    async with tending(db) as one, tending(db) as other:
        ticking = [asyncio.create_task(tick_on(sweeper)) for sweeper in (one, other)]
        producing = asyncio.create_task(asyncio.to_thread(produce))
        results = await asyncio.gather(*(asyncio.to_thread(consume, flag) for flag in (True, False, False)))
        await producing
        rest = await asyncio.to_thread(consume, False)
        stop.set()
        await asyncio.gather(*ticking)
    done = [job for found in results for job in found] + rest
    assert len(done) == len(set(done)) == 48 * 5
    assert db.value("select count(*)::int from supervisor.job") == 0
    assert db.value("select coalesce(sum(crashes), 0)::int from supervisor.history") == 0


async def test_at_rest_the_next_tick_is_when_a_lease_of_another_supervisor_lapses(db: Database) -> None:
    async with tending(db) as awake:
        assert (await awake.tick()).next_in_s == 0.0
    async with tending(db, resting=True) as sweeper:
        assert (await sweeper.tick()).next_in_s == MAX_IDLE_S
        db.execute("select supervisor.open_session(1, 1, 'own', 3), supervisor.open_session(2, 2, 'other', 20)")
        assert 15 < (await sweeper.tick()).next_in_s < 20.1
        db.execute("select supervisor.close_session(2), supervisor.open_session(3, 2, 'far', 3600)")
        assert (await sweeper.tick()).next_in_s == MAX_IDLE_S


async def test_lost_jobs_come_back_although_no_statement_has_time_for_the_whole_lane(db, monkeypatch):
    first, behind_all = insert_at(db, "1 min", 2)
    lost = Holder(db)
    assert len(lost.claim(2).ids) == 2
    insert_at(db, "50 s", 900)
    db.execute("update supervisor.job set run_at = now() where id = %s", [behind_all])
    sweep = parent_sql.sweep
    count = "select count(*) from supervisor.job where (run_at, id) >= (%s, %s) and (run_at, id) < (%s, %s)"

    async def with_time_for_300_jobs(conn, schema, ranges, **options):
        if sum(db.value(count, [*one.lo, *one.hi]) for one in ranges) > 300:
            await conn.execute("set local statement_timeout = 20")
            await conn.execute("select pg_sleep(60)")
        return await sweep(conn, schema, ranges, **options)

    async with tending(db) as sweeper:
        await sweeper.tick()
        expire(db, lost.session)
        monkeypatch.setattr(parent_sql, "sweep", with_time_for_300_jobs)
        deadline = time.monotonic() + 30
        while held := db.rows("select id from supervisor.job where lease is not null"):
            assert time.monotonic() < deadline, f"of {first} and {behind_all}, {held} are still held"
            with suppress(DatabaseError):
                await sweeper.tick()


async def test_a_tick_sends_as_many_statements_for_many_lanes_as_for_one(db, monkeypatch):
    """A tick that runs out of time is rolled back with its reaping, and the next one has the same work."""
    sent, execute = [], psycopg.AsyncCursor.execute

    def counted(*args, **options):
        sent[-1] += 1
        return execute(*args, **options)

    monkeypatch.setattr(psycopg.AsyncCursor, "execute", counted)
    for lanes in (1, 300):
        db.execute("delete from supervisor.lane")
        db.execute(
            "insert into supervisor.lane (queue, priority, mark_at)"
            " select 'q' || n, 0, now() - interval '1 hour' from generate_series(1, %s) n",
            [lanes],
        )
        sent.append(0)
        async with tending(db) as sweeper:
            await sweeper.tick()
        assert db.value("select count(*) from supervisor.lane where mark_at > now() - interval '30 minutes'") == lanes
    assert 0 < sent[1] <= sent[0]
