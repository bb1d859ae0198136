"""The regular sweep reads no job that nobody can hold, and still recovers every job of a closed session."""

import time
from types import SimpleNamespace

import pytest

from supervisor.service.parent.maintenance import sweep_passes
from tests.db.sweeping import insert_at, pause, tending
from tests.support.queue import Holder, close_session, expire, reap

WAITING = 600


async def full_sweep(sweeper):
    """Tick until one pass has ended. Return how many jobs were recovered."""
    sweeper._next_full = 0.0
    reports = [await sweeper.tick()]
    while sweeper._passes.is_under_way:
        reports.append(await sweeper.tick())
    return sum(report.released + report.crashed for report in reports)


async def entries_read(db, sweeper):
    """The total of index entries that were read in the lanes."""
    await sweeper._link.call(lambda conn: conn.execute("select pg_stat_force_next_flush()"))
    return db.value("select pg_stat_get_tuples_returned('supervisor.job_lane'::regclass)")


def hold_a_job_in_the_future(db):
    """Leave what a claim leaves if the clock is then set back: a running job behind scheduled ones."""
    insert_at(db, "-5 min", 30)
    [job] = insert_at(db, "1 s")
    holder = Holder(db)
    assert holder.claim().ids == [job]
    db.execute("update supervisor.job set run_at = run_at + interval '10 min' where id = %s", [job])
    return holder


@pytest.mark.pg("15", "18")
async def test_a_regular_sweep_reads_neither_scheduled_jobs_nor_paused_queues(db):
    insert_at(db, "-30 days", WAITING)
    insert_at(db, "1 min", WAITING, "paused")
    pause(db, "paused")
    async with tending(db) as sweeper:
        await full_sweep(sweeper)
        before = await entries_read(db, sweeper)
        insert_at(db, "-30 days", WAITING, "new")
        sweeper.discover_lanes_soon()
        for _ in range(3):
            recycled = Holder(db)
            close_session(recycled.conn, recycled.session)
            await full_sweep(sweeper)
        assert 0 < await entries_read(db, sweeper) - before < WAITING / 10


async def test_a_due_backlog_is_read_again_only_after_a_session_has_closed(db):
    insert_at(db, "1 min", WAITING)
    async with tending(db) as sweeper:
        await full_sweep(sweeper)
        before = await entries_read(db, sweeper)
        for _ in range(3):
            await full_sweep(sweeper)
        assert await entries_read(db, sweeper) - before < WAITING / 10
        holder = Holder(db)
        db.execute(
            "update supervisor.job set lease = %s, attempts = 1 where id = (select max(id) from supervisor.job)",
            [holder.session],
        )
        close_session(holder.conn, holder.session)
        assert await full_sweep(sweeper) == 1


@pytest.mark.parametrize("event", ["clock", "session's times", "reap", "reap by another", "restore", "hour"])
async def test_a_lost_job_that_lies_in_the_future_is_recovered(db, event, monkeypatch):
    monkeypatch.setattr(sweep_passes, "_MAX_BATCH_JOBS", 20)
    if event == "hour":
        monkeypatch.setattr(sweep_passes, "_COMPLETE_EVERY_S", 0.0)
    insert_at(db, "-1 day")
    async with tending(db) as sweeper:
        await full_sweep(sweeper)
        holder = hold_a_job_in_the_future(db)
        if event.startswith("reap"):
            expire(db, holder.session)
        else:
            close_session(holder.conn, holder.session)
        if event == "clock":  # only the difference between the two clocks matters
            monkeypatch.setattr(sweep_passes, "time", SimpleNamespace(monotonic=lambda: time.monotonic() + 600))
        elif event == "session's times":
            db.execute("update supervisor.session set opened_at = opened_at + interval '10 min'")
        elif event == "reap by another":
            assert reap(db.connect()) == {holder.session}
        elif event == "restore":
            db.execute("delete from supervisor.session")
            db.execute("vacuum full supervisor.job")
        assert await full_sweep(sweeper) == 1


async def test_a_running_job_in_the_future_is_read_until_it_can_be_recovered(db):
    """The supervisor starts after the clock was set back, so it never sees that happen."""
    holder = hold_a_job_in_the_future(db)
    async with tending(db) as sweeper:
        assert [await full_sweep(sweeper) for _ in range(2)] == [0, 0]
        close_session(holder.conn, holder.session)
        with holder.conn.transaction():
            holder.conn.execute("select from supervisor.job where lease is not null for update")
            assert [await full_sweep(sweeper) for _ in range(2)] == [0, 0]
        assert await full_sweep(sweeper) == 1


@pytest.mark.parametrize("sweeps_meanwhile", [0, 2])
async def test_a_lost_job_above_the_mark_of_a_paused_queue_is_recovered(db, sweeps_meanwhile, monkeypatch):
    monkeypatch.setattr("supervisor.service.parent.maintenance.sweeper._PUBLISH_MS", float("inf"))
    insert_at(db, "1 min", 5)
    pause(db)
    async with tending(db) as sweeper:
        await full_sweep(sweeper)
        db.execute("select supervisor.resume_queue('default')")
        holder = Holder(db)
        first, _ = holder.claim(2).jobs
        pause(db)
        for _ in range(sweeps_meanwhile):
            await full_sweep(sweeper)
        holder.settle(first, "released")
        close_session(holder.conn, holder.session)
        assert await full_sweep(sweeper) == 1
