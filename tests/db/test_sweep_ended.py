"""A stopping supervisor releases the jobs of its ended sessions. A backlog does not raise the cost."""

from supervisor.core.db.connections.link import Link
from supervisor.core.db.queries.parent import SweptSessions, sweep_ended_sessions
from supervisor.core.model.claims import Lane, Mark
from tests.support.database import Database
from tests.support.queue import Holder, close_session, stored
from tests.support.sizes import FULL

LANES = [(Lane("default", 0), Mark())]
PARENT = 1  # of every Holder
REACH = 5000


async def swept(db: Database, parent: int = PARENT) -> SweptSessions:
    link = Link(db.conninfo, name="test", statement_timeout_s=30, connect_timeout_s=5)
    try:
        return await link.call(
            lambda conn: sweep_ended_sessions(conn, db.schema, LANES, parent=parent, scan_limit=REACH, since=None)
        )
    finally:
        await link.close()


def fill(db: Database, first: int, count: int) -> None:
    db.execute(
        "insert into supervisor.job (id, kind, run_at) select i, 'k', now() - interval '1 day' + i * interval '1 ms'"
        " from generate_series(%s::bigint, %s::bigint) i",
        [first, first + count - 1],
    )


async def test_only_jobs_of_its_own_ended_sessions_go_back_untouched(db: Database) -> None:
    fill(db, 1, 30)
    living, ended, reaped = Holder(db), Holder(db), Holder(db)
    kept = living.claim(5).ids
    lost = ended.claim(5).ids
    charged = reaped.claim(5).ids
    before = [stored(db, job)["run_at"] for job in lost]
    close_session(ended.conn, ended.session)
    db.execute("update supervisor.session set closed_at = now(), closed_as = 'reaped' where id = %s", [reaped.session])
    assert (await swept(db, parent=2))[:2] == (0, 0)
    assert (await swept(db))[:2] == (5, 5)
    assert [stored(db, job)["status"] for job in kept + charged] == ["running"] * 10
    after = [stored(db, job) for job in lost]
    assert [(job["status"], job["attempts"], job["crashes"]) for job in after] == [("queued", 0, 0)] * 5
    assert [job["run_at"] for job in after] == before, "each keeps its place"
    assert (await swept(db))[:2] == (0, 0)


async def test_a_job_that_somebody_else_has_locked_is_reported_and_found_again(db: Database) -> None:
    fill(db, 1, 3)
    ended = Holder(db)
    [first, *_] = ended.claim(3).ids
    close_session(ended.conn, ended.session)
    other = db.connect(autocommit=False)
    other.execute("select from supervisor.job where id = %s for update", [first])
    assert (await swept(db))[:2] == (3, 2)
    other.rollback()
    assert (await swept(db))[:2] == (1, 1)


async def test_the_cost_of_the_sweep_does_not_grow_with_the_backlog(db: Database) -> None:
    """It reads on only until enough unclaimed jobs have followed each other."""
    read = "select idx_tup_fetch::int from pg_stat_user_tables where relid = 'supervisor.job'::regclass"
    ended = Holder(db)
    fill(db, 1, 200_000 if FULL else 40_000)
    assert len(ended.claim(400).ids) == 400
    close_session(ended.conn, ended.session)
    db.execute("select pg_stat_force_next_flush()")
    before = db.value(read)
    assert (await swept(db))[:2] == (400, 400)
    db.wait_for(read.replace("::int", f" > {before}"), True)
    assert db.value(read) - before < 20_000
