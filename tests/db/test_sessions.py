"""Sessions: who may hold a job, what a closed one may still do (nothing), and what its jobs are charged."""

import asyncio
import threading
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

import psycopg
import pytest

from supervisor.core.db.connections.service_connection import ServiceConnection
from supervisor.core.db.queries import run_ends as run_ends_sql
from supervisor.core.db.queries import sessions as sessions_sql
from supervisor.core.db.queries import worker as worker_sql
from supervisor.core.model.claims import SUSPECTS, Ack, Lane, Mark, Settlement
from supervisor.core.model.outcome import Outcome
from tests.db.shared import shares_db
from tests.support.database import Database
from tests.support.queue import (
    DEFAULT,
    Conn,
    Held,
    Holder,
    close_session,
    enqueue,
    expire,
    lose,
    move_session,
    new_session_id,
    open_session,
    reap,
    renew,
    settle,
    stored,
    sweep,
    work,
)

pytestmark = shares_db

LOW = Mark()
WAITS_FOR_LOCK = "select wait_event_type from pg_stat_activity where pid = %s"


def until_blocked(db: Database, conn: Conn | psycopg.AsyncConnection[Any]) -> None:
    db.wait_for(WAITS_FOR_LOCK, "Lock", params=[conn.info.backend_pid])


# -- closed for good ----------------------------------------------------------------------------


@pytest.mark.parametrize("closed_as", ["ended", "reaped", "missing"])
def test_a_closed_session_can_neither_claim_nor_acknowledge_nor_come_back(db: Database, closed_as: str) -> None:
    enqueue(db.connect(), 2)
    holder = Holder(db)
    [held] = holder.claim(1).jobs
    if closed_as == "ended":
        close_session(holder.conn, holder.session)
    elif closed_as == "reaped":
        expire(db, holder.session)
        assert reap(holder.conn) == {holder.session}
    else:
        db.execute("delete from supervisor.session")
    for acks in ([], [held]):
        with pytest.raises(psycopg.Error, match="is closed") as error:
            holder.claim(1, acks=acks)
        assert error.value.sqlstate == "QS001"
    assert renew(holder.conn, [holder.session]) == set()
    if closed_as != "missing":
        open_session(holder.conn, holder.session)  # as a late repeat of the first statement would
    assert stored(db, held.id)["status"] == "running"
    assert sweep(holder.conn) == {held.id: ("released" if closed_as == "ended" else "crashed", "queued")}
    # Its reports are also too late after its jobs went to other workers.
    assert settle(holder.conn, holder.session, [held], "failed") == {}
    assert stored(db, held.id)["attempts"] == 0


def test_an_expired_session_lives_until_it_is_reaped(db: Database) -> None:
    """A parent that comes back in time loses nothing."""
    enqueue(db.connect())
    holder = Holder(db)
    [held] = holder.claim(1).jobs
    expire(db, holder.session)
    assert renew(holder.conn, [holder.session, 77]) == {holder.session}
    assert reap(holder.conn) == set()
    assert holder.ack(held).acked == 1


def test_of_a_renewal_and_a_reaping_exactly_one_wins(db: Database) -> None:
    holder = Holder(db)
    other = db.connect()
    for renewal_first in (True, False):
        session = new_session_id()
        open_session(holder.conn, session)
        expire(db, session)
        holder.conn.autocommit = False
        with ThreadPoolExecutor(1) as pool:
            if renewal_first:
                assert renew(holder.conn, [session]) == {session}
                assert reap(other) == set()  # skips what it finds locked
                holder.conn.commit()
                assert reap(other) == set()
            else:
                assert reap(holder.conn) == {session}
                late: Future[set[int]] = pool.submit(renew, other, [session])
                until_blocked(db, other)
                holder.conn.commit()
                assert late.result(10) == set()
        holder.conn.autocommit = True


def test_a_moved_session_carries_the_named_jobs_and_leaves_the_rest_to_the_sweep(db: Database) -> None:
    """The answer to a claim was lost. Jobs that the worker does not know of are queued again unchanged."""
    enqueue(db.connect(), 3)
    holder = Holder(db)
    known = holder.claim(2).jobs
    [lost] = holder.claim(1).jobs
    new = new_session_id()
    stale = known[1]._replace(token=known[1].token + 1)
    assert move_session(holder.conn, holder.session, new, [known[0], stale]) == {known[0].id}
    # The answer to the move was lost too. A repeat gives the same answer.
    assert move_session(holder.conn, holder.session, new, [known[0], stale]) == {known[0].id}
    assert sweep(holder.conn) == {known[1].id: ("released", "queued"), lost.id: ("released", "queued")}
    assert work(holder.conn, new, 0, acks=[known[0]]).acked == 1
    for job in (known[1], lost):
        assert (stored(db, job.id)["attempts"], stored(db, job.id)["crashes"]) == (0, 0)


def test_a_session_that_was_reaped_cannot_move_its_jobs_away(db: Database) -> None:
    enqueue(db.connect())
    holder = Holder(db)
    [held] = holder.claim(1).jobs
    expire(db, holder.session)
    reap(holder.conn)
    assert move_session(holder.conn, holder.session, new_session_id(), [held]) == set()
    assert sweep(holder.conn) == {held.id: ("crashed", "queued")}


# -- what the sweep charges ---------------------------------------------------------------------


def test_jobs_of_an_ended_session_are_requeued_unchanged_where_workers_find_them(db: Database) -> None:
    [job] = enqueue(db.connect())
    holder = Holder(db)
    holder.claim(1)
    close_session(holder.conn, holder.session)
    front = "2026-01-01 00:00:00.000000+00"
    assert sweep(holder.conn, front=front) == {job: ("released", "queued")}
    found = stored(db, job)
    assert (found["attempts"], found["crashes"], found["last_error"], found["suspect"]) == (0, 0, None, False)
    assert db.value("select run_at = %s::timestamptz from supervisor.job", [front])


@pytest.mark.parametrize("gone", ["reaped", "missing"])
def test_a_job_of_lost_sessions_runs_alone_before_it_is_dead(db: Database, gone: str) -> None:
    """Recovery does not depend on the session's row."""
    [job] = enqueue(db.connect(), max_crashes=3)
    became = [("crashed", "queued"), ("crashed", "queued"), ("suspect", "queued"), ("crashed", "dead")]
    for number, what in enumerate(became):
        holder = Holder(db)
        db.execute("update supervisor.job set run_at = now() - interval '1 s'")
        assert holder.claim(1).ids == [job]
        if gone == "reaped":
            expire(db, holder.session)
            reap(holder.conn)
        else:
            db.execute("delete from supervisor.session")
        assert sweep(holder.conn, DEFAULT[number // 3]) == {job: what}
        assert sweep(holder.conn) == {}
        found = stored(db, job)
        assert (found["attempts"], found["crashes"]) == (0, (1, 2, 2, 3)[number])
        assert "lease passed" in found["last_error"]
    assert (found["status"], found["reason"], len(found["errors"])) == ("dead", "crashes", 4)


def test_a_sweep_touches_its_range_only_and_no_more_than_its_limit(db: Database) -> None:
    ids = enqueue(db.connect(), 6)
    holder = Holder(db)
    holder.claim(6)
    db.execute("delete from supervisor.session")
    marks = {
        row[0]: Mark(row[1], row[0])
        for row in db.rows(
            """select id, to_char(run_at at time zone 'UTC', 'YYYY-MM-DD HH24:MI:SS.US"+00"') from supervisor.job"""
        )
    }
    assert set(sweep(holder.conn, lo=marks[ids[1]], hi=marks[ids[4]], limit=2)) == set(ids[1:3])
    assert set(sweep(holder.conn, lo=marks[ids[1]], hi=marks[ids[4]], limit=2)) == {ids[3]}
    assert set(sweep(holder.conn)) == {ids[0], ids[4], ids[5]}


def test_a_sweep_with_a_front_moves_queued_rows_and_without_one_leaves_them(db: Database) -> None:
    [job] = enqueue(db.connect())
    conn = db.connect()
    assert sweep(conn) == {}
    assert sweep(conn, front="2026-01-01 00:00:00.000001+00") == {job: ("moved", "queued")}
    assert stored(db, job)["attempts"] == 0


# -- races --------------------------------------------------------------------------------------


@pytest.mark.pg("15", "16", "18")
def test_a_sweep_that_began_before_a_session_opened_does_not_take_its_lease(db: Database) -> None:
    """A sweep re-checks a row that changed under it with the sessions of its own, older snapshot.

    Deciding by that steals a live lease. Reproduced here: the sweep's scan has begun (it waits in a
    function that the test puts in its way), a fresh session opens and claims, then the sweep goes on.
    """
    # A job of a lost session makes the sweep's scan reach the next one after the pause.
    first, second = enqueue(db.connect(), 2)
    lost = Holder(db)
    assert lost.claim(2).ids == [first, second]
    db.execute("delete from supervisor.session")
    gate = db.connect()
    gate.execute("select pg_advisory_lock(1)")
    # Every reader of the sessions waits for the test's lock first.
    db.execute("alter table supervisor.session rename to session_rows")
    db.execute(
        "create function pause() returns setof supervisor.session_rows language plpgsql as"
        " $$ begin perform pg_advisory_xact_lock_shared(1); return; end $$"
    )
    db.execute(
        "create view supervisor.session as select * from supervisor.session_rows union all select * from pause()"
    )
    fresh, sweeper = db.connect(), db.connect()
    session = new_session_id()
    with ThreadPoolExecutor(1) as pool:
        swept = pool.submit(sweep, sweeper)
        until_blocked(db, sweeper)
        # Meanwhile the second job goes back and a worker that has just started claims it.
        db.execute(
            "insert into supervisor.session_rows (id, expires_at) values (%s, now() + interval '1 h')", [session]
        )
        fresh.execute("update supervisor.job set lease = %s, claims = claims + 1 where id = %s", [session, second])
        gate.execute("select pg_advisory_unlock(1)")
        result = swept.result(10)
    assert second not in result
    assert db.value("select lease = %s from supervisor.job where id = %s", [session, second])


@pytest.mark.pg("15", "16", "18")
def test_sweeps_racing_claims_of_fresh_sessions_never_take_a_live_lease(db: Database) -> None:
    """The same race under load: short-lived sessions claim and release while two sweeps run without pause."""
    enqueue(db.connect(), 3)
    stop = threading.Event()
    swept: list[int] = []

    def sweeper() -> None:
        conn = db.connect()
        while not stop.is_set():
            # With a front, a sweep locks queued rows too. A claim may have taken one since the sweep has read it.
            found = sweep(conn, front="2026-01-01 00:00:00.000001+00")
            swept.extend(job_id for job_id, (what, _) in found.items() if what != "moved")

    def worker(_: int) -> None:
        conn = db.connect()
        for _ in range(150):
            session = new_session_id()
            open_session(conn, session)
            for job in work(conn, session, 2).jobs:
                assert set(settle(conn, session, [job], "released")) == {job.id}
            close_session(conn, session)

    with ThreadPoolExecutor(4) as pool:
        sweepers = [pool.submit(sweeper) for _ in range(2)]
        try:
            for future in [pool.submit(worker, number) for number in range(2)]:
                future.result()
        finally:
            stop.set()
        for one in sweepers:
            one.result()
    assert swept == []
    assert db.value("select sum(crashes)::int from supervisor.job") == 0


def _wait_behind(db: Database, blocker_sql: str, params: list[object]) -> psycopg.Connection[Any]:
    blocker = db.connect(autocommit=False)
    blocker.execute(blocker_sql.encode(), params)
    return blocker


@pytest.mark.parametrize("how", ["acks", "settlements", "a move"])
async def test_a_cancel_and_the_end_of_the_same_runs_cannot_deadlock(db: Database, how: str) -> None:
    """Every statement locks rows in the order of ids, even if acks arrive in another order."""
    enqueue(db.connect(), 2)
    holder = Holder(db)
    first, second = holder.claim(2).jobs
    async with await ServiceConnection.connect(db.conninfo, autocommit=True) as conn:
        blocker = _wait_behind(db, "select from supervisor.job where id = %s for update", [first.id])
        cancelling = db.connect()
        cancel = asyncio.create_task(
            asyncio.to_thread(
                lambda: cancelling.execute(
                    "select what from supervisor.cancel_job(%s)", [[first.id, second.id]]
                ).fetchall()
            )
        )
        await asyncio.to_thread(until_blocked, db, cancelling)
        ending = asyncio.create_task(_end(conn, how, holder.session, [second, first]))
        await asyncio.to_thread(until_blocked, db, conn)
        blocker.rollback()
        assert await cancel == [("asked",), ("asked",)]
        assert await ending == 2


async def _end(conn: ServiceConnection, how: str, session: int, held: list[Held]) -> int:
    if how == "acks":
        acks = [Ack(job.id, job.token, 0.1) for job in held]
        return (await worker_sql.work(conn, "supervisor", session=session, acks=acks, keep=1)).acked
    if how == "settlements":
        settlements = [Settlement(job.id, job.token, Outcome("released")) for job in held]
        done = await run_ends_sql.settle(
            conn, "supervisor", session=session, settlements=settlements, keep=1, unknown_limit_s=1.0
        )
        return len(done)
    moved = await sessions_sql.move_session(
        conn,
        "supervisor",
        old=session,
        new=new_session_id(),
        parent=1,
        name="w",
        lease_s=60,
        held=[(job.id, job.token) for job in held],
    )
    return len(moved)


def test_a_job_that_a_transaction_replaces_is_stepped_over_not_waited_for(db: Database) -> None:
    """A long transaction of a producer holds up neither claims, nor acks, nor the sweep."""
    [keyed] = enqueue(db.connect(), unique_key="k")
    [plain] = enqueue(db.connect())
    producer = db.connect(autocommit=False)
    assert enqueue(producer, unique_key="k", on_conflict="replace") == [keyed]
    holder = Holder(db)
    holder.conn.execute("set lock_timeout = '5s'")
    claim = holder.claim(2)
    assert claim.ids == [plain]
    assert sweep(holder.conn, front="2026-01-01 00:00:00.000001+00") == {}
    assert holder.ack(*claim.jobs).acked == 1
    producer.commit()
    assert holder.claim(2).ids == [keyed]


def test_a_replacement_that_waited_for_a_claim_leaves_the_running_job_alone(db: Database) -> None:
    [job] = enqueue(db.connect(), unique_key="k", kind="old")
    holder = Holder(db)
    holder.conn.autocommit = False
    claim = holder.claim(1)
    assert claim.ids == [job]
    producer = db.connect(autocommit=False)
    with ThreadPoolExecutor(1) as pool:
        answer = pool.submit(enqueue, producer, unique_key="k", kind="old", on_conflict="replace")
        until_blocked(db, producer)
        holder.conn.commit()
        assert answer.result(10) != [job], "it has added a successor"
        assert stored(db, job)["status"] == "running"
        # Nor does it hold up the end of the run for as long as its own transaction lasts.
        holder.conn.autocommit = True
        holder.conn.execute("set lock_timeout = '3s'")
        assert holder.ack(*claim.jobs).acked == 1
        producer.commit()


# -- what a lease says after a time when no supervisor looked ---------------------------------------


def stand_still(db: Database, seconds: float) -> None:
    """As if the database, or every supervisor, had been suspended for so long until now."""
    db.execute("update supervisor.look set looked_at = looked_at - make_interval(secs => %s)", [seconds])
    db.execute(
        "update supervisor.session set expires_at = expires_at - make_interval(secs => %s) where closed_at is null",
        [seconds],
    )


@pytest.mark.pg("15", "16", "18")
@pytest.mark.parametrize("first", ["a renewal", "a reaper"])
def test_leases_that_expired_while_everything_was_suspended_are_extended(db: Database, first: str) -> None:
    """After the supervisors' machine or the database was suspended, all leases have expired by the clock.
    The first supervisor that checks them must not take the jobs of living workers."""
    one, other = Holder(db, lease_s=30), Holder(db, lease_s=30)
    for _ in range(3):
        assert renew(one.conn, [one.session, other.session], 30) == {one.session, other.session}
        stand_still(db, 60)
        if first == "a renewal":
            assert renew(one.conn, [one.session], 30) == {one.session}
        else:
            assert reap(one.conn) == set()
        assert reap(one.conn) == set()
        left = "select extract(epoch from expires_at - clock_timestamp())::float8 from supervisor.session where id = %s"
        assert 20 < db.value(left, [other.session]) <= 30


def test_a_dead_workers_lease_expires_even_if_checks_are_rare(db: Database) -> None:
    """The others have far longer leases, so they check less often than this one expires. It is extended once."""
    dead = Holder(db, lease_s=3)
    reap(dead.conn)
    stand_still(db, 5)
    assert reap(dead.conn) == set()
    stand_still(db, 5)
    assert reap(dead.conn) == {dead.session}


def test_a_lease_that_expired_while_other_supervisors_checked_is_lost(db: Database) -> None:
    dead = Holder(db, lease_s=30)
    reap(dead.conn)
    stand_still(db, 10)
    assert reap(dead.conn) == set()
    db.execute("update supervisor.session set expires_at = clock_timestamp()")
    assert reap(dead.conn) == {dead.session}


def test_a_supervisor_never_reaps_its_own_living_workers(db: Database) -> None:
    """A renewal that is late while other statements get through is no reason to take their jobs."""
    mine, others = Holder(db), Holder(db)
    expire(db, mine.session, others.session)
    assert reap(mine.conn, living=[mine.session]) == {others.session}
    assert renew(mine.conn, [mine.session]) == {mine.session}


def test_a_clock_that_was_set_back_makes_no_lease_longer(db: Database) -> None:
    """A worker that died before would keep its jobs for as long as the clock went back."""
    dead = Holder(db, lease_s=30)
    stand_still(db, -3600)
    reap(dead.conn)
    left = "select extract(epoch from expires_at - clock_timestamp())::float8 from supervisor.session where id = %s"
    assert 20 < db.value(left, [dead.session]) <= 30


# -- what a lost machine costs ----------------------------------------------------------------------


def due(db: Database) -> None:
    db.execute("update supervisor.job set run_at = clock_timestamp() - interval '1 s' where lease is null")


@pytest.mark.pg("15", "16", "18")
def test_lost_machines_make_no_job_dead_unless_it_ran_alone_on_one(db: Database) -> None:
    """Three lost machines must not bury the jobs that happened to run on them."""
    innocent, killer = enqueue(db.connect(), 2, max_crashes=3)
    for crashes in (1, 2):
        holder = Holder(db)
        assert len(holder.claim(2).jobs) == 2
        assert lose(db, holder) == dict.fromkeys([innocent, killer], ("crashed", "queued"))
        assert stored(db, killer)["crashes"] == crashes
        due(db)
    holder = Holder(db)
    assert len(holder.claim(2).jobs) == 2
    assert lose(db, holder) == dict.fromkeys([innocent, killer], ("suspect", "queued"))
    assert [(stored(db, job)["crashes"], stored(db, job)["suspect"]) for job in (innocent, killer)] == [(2, True)] * 2

    alone = Holder(db)
    [first] = alone.claim(1, lanes=DEFAULT[1:]).jobs
    assert alone.ack(first).acked == 1
    [killer] = alone.claim(1, lanes=DEFAULT[1:]).ids
    assert lose(db, alone) == {killer: ("crashed", "dead")}
    assert stored(db, killer)["reason"] == "crashes"


@pytest.mark.pg("15", "16", "18")
def test_a_lost_machine_charges_no_job_that_had_to_wait_for_a_slot(db: Database) -> None:
    """A job that was claimed but never started is not charged."""
    first, second = enqueue(db.connect(), 3, queue="a"), enqueue(db.connect(), 3, queue="b")
    holder = Holder(db)
    lanes = [Lane("a", 0), Lane("b", 0)]
    assert holder.claim(6, lanes=lanes, slots=4).ids == [*first, *second]
    expire(db, holder.session)
    reap(holder.conn)
    swept = {job: found for lane in lanes for job, found in sweep(holder.conn, lane).items()}
    assert swept == {
        **dict.fromkeys([*first, second[0]], ("crashed", "queued")),
        **dict.fromkeys(second[1:], ("suspect", "queued")),
    }
    assert [stored(db, job)["crashes"] for job in [*first, *second]] == [1, 1, 1, 1, 0, 0]
    # Claimed again, with a slot for each: nothing is left of the marks.
    due(db)
    again = Holder(db)
    assert len(again.claim(6, lanes=[*lanes, Lane("a", SUSPECTS), Lane("b", SUSPECTS)]).jobs) == 6
    assert db.value("select count(*)::int from supervisor.job where had_slot") == 6


@pytest.mark.parametrize("event", ["crashed", "suspect", "lost", "lost while it waited", "released", "interrupted"])
def test_a_job_that_allows_no_crash_never_starts_again_after_one(db: Database, event: str) -> None:
    """This also holds if several jobs ran in the dead worker, and any of them may have killed it."""
    [job] = enqueue(db.connect(), max_crashes=0)
    holder = Holder(db)
    [held] = holder.claim(1, slots=0 if event == "lost while it waited" else 1).jobs
    if event.startswith("lost"):
        lose(db, holder)
    else:
        holder.settle(held, event)
    after = stored(db, job)
    if event in ("released", "interrupted"):
        assert (after["status"], after["crashes"]) == ("queued", 0)
    else:
        assert (after["status"], after["reason"], after["crashes"]) == ("dead", "crashes", 1)
