"""A filter finds the same jobs with any share of its indexes, and with them reads few others."""

import asyncio
from functools import partial

import pytest

from bench.tools.ageing import Size, age
from supervisor import cancel_jobs, enqueue, get_job
from supervisor.core.adapters.psycopg import PsycopgAdapter
from supervisor.core.control import paging
from supervisor.core.control.selection import select
from supervisor.core.db.connections.link import Link
from supervisor.service.parent.maintenance.history_indexes import index_days
from supervisor.service.parent.maintenance.history_indexes import run as keep_indexing
from supervisor.settings import Settings
from tests.support.upkeep import linked

SIZE = Size(days=6, done=6_000, dead=1_200, waiting=2_400, keys=2, queues=7, schedules=1)
HAS_KEY = """'{0}' in (unique_key, (select h.unique_key from supervisor.unique_hold h where h.job_id = id))
    or id in (select job_id from supervisor.gated g where '{0}' in (g.ordering_key, g.concurrency_key, g.rate_key))"""
INDEXED_WAITS = ("order", "concurrency", "rate", "sleep", "signal", "message")
FILTERS = [
    *(({"kind": kind}, f"kind = '{kind}'") for kind in ("aged.3", "aged.sleep", "none")),
    *(({"key": key}, HAS_KEY.format(key)) for key in ("aged:1", "aged-rest:2", "none")),
    ({"queue": "aged-1"}, "queue = 'aged-1'"),
    ({"queue": "aged-1", "kind": "aged.3"}, "queue = 'aged-1' and kind = 'aged.3'"),
    ({"queue": "aged-1", "status": "dead"}, "queue = 'aged-1' and status = 'dead'"),
    ({"kind": "aged.3", "within": 1800}, "false"),
    ({"kind": "aged.3", "within": 10**6}, "kind = 'aged.3'"),
    ({"status": "cancelled"}, "status = 'cancelled'"),
    *(({"waits_for": way}, f"kind = 'aged.{way}'") for way in (*INDEXED_WAITS, "parents")),
    ({"waits_for": "sleep", "queue": "aged-1"}, "kind = 'aged.sleep' and queue = 'aged-1'"),
]


@pytest.fixture
def conn(db):
    conn = db.connect()
    age(conn, SIZE)
    for table in ("history", "dead_letter"):
        conn.execute(f"update supervisor.{table} set unique_key = 'aged:1' where id % 31 = 0")
    for rest, moved in enumerate(("- interval '7 days 1 hour'", "- interval '40 minutes'")):
        conn.execute(f"update supervisor.history set finished_at = now() {moved} where id % 23 = {rest}")
    return conn


def lose_index(conn, days_ago):
    [(day,)] = conn.execute("select to_char((now() at time zone 'UTC')::date - %s, 'YYYYMMDD')", [days_ago])
    conn.execute(f"drop index supervisor.history_{day}_by_kind, supervisor.history_{day}_by_queue")


@pytest.mark.slow
@pytest.mark.pg("15", "18")
def test_pages_and_commands_reach_each_job_once_whichever_indexes_are_built(conn):
    run = PsycopgAdapter(conn).run
    for change in (None, partial(lose_index, conn, 3), partial(conn.execute, "drop index supervisor.history_by_key")):
        if change:
            change()
        for filters, condition in FILTERS:
            [(ids,)] = conn.execute(f"select array(select id from supervisor.jobs where {condition} order by id)")
            wanted, down, up = select(filters), [], []
            before, place = SIZE.last_id + 1, run(paging.initial_cursor("supervisor"))
            while before:
                page = run(paging.page("supervisor", wanted, before=before, limit=120))
                down, before = down + [row.id for row in page.rows], page.older
            while place:
                found, place = run(paging.next_batch("supervisor", wanted, place, window=300, limit=70))
                up += found
            assert down[::-1] == up == ids, filters


@pytest.mark.slow
def test_maintenance_indexes_the_days_that_are_over_and_filters_then_skip_their_other_jobs(db, conn):
    async def upkeep():
        async with linked(db) as link:
            own = partial(Link, db.conninfo, name="index", statement_timeout_s=60, connect_timeout_s=30)
            await index_days(link, own, "supervisor")

    def looked(by):
        return PsycopgAdapter(conn).run(paging.page("supervisor", select({by: "none"}), limit=50)).looked

    for days_ago in (2, 5):
        lose_index(conn, days_ago)
    assert looked("kind") > SIZE.done / 2
    [(today, done_today)] = conn.execute(
        "select day, (select count(*) from supervisor.history where finished_at >= day)"
        " from date_trunc('day', now() - interval '1 hour', 'UTC') day"
    )
    with conn.transaction():  # a day that is in use is no error
        conn.execute("lock table supervisor.history in row exclusive mode")
        asyncio.run(upkeep())
    asyncio.run(upkeep())

    assert db.rows("select supervisor.indexed_until() between %s and now()", [today]) == [(True,)]
    assert max(looked("kind"), looked("queue")) <= done_today
    assert looked("key") == 0


@pytest.mark.slow
@pytest.mark.pg("15", "18")
def test_a_rare_wait_status_or_time_is_found_without_reading_the_other_jobs(conn):
    conn.execute("update supervisor.dead_letter set finished_at = now() where id < 40")
    conn.execute("update supervisor.history set finished_at = now() - interval '4 days' where id > 100")
    conn.execute("update supervisor.history set finished_at = now() - interval '2 days' where id <= 100")
    for filters, condition in (
        *(({"waits_for": way}, f"kind = 'aged.{way}'") for way in (*INDEXED_WAITS, "jobs")),
        ({"need": "none"}, "false"),
        ({"status": "cancelled"}, "status = 'cancelled'"),
        ({"status": "dead", "within": 1800}, "status = 'dead' and id < 40"),
        ({"status": "done", "kind": "aged.3", "within": 250_000}, "status = 'done' and kind = 'aged.3' and id <= 100"),
    ):
        [(ids,)] = conn.execute(f"select array(select id from supervisor.jobs where {condition} order by id desc)")
        page = PsycopgAdapter(conn).run(paging.page("supervisor", select(filters), limit=500))
        assert ([row.id for row in page.rows], page.looked) == (ids, len(ids)), filters


@pytest.mark.pg("15", "18")
def test_the_first_cancel_of_a_connection_takes_few_locks(db, conn):
    job = enqueue(conn, "k")
    with db.connect() as fresh, fresh.transaction():
        cancel_jobs(fresh, job.id)
        locks = conn.execute(
            "select relation::regclass::text, mode from pg_locks where pid = %s", [fresh.info.backend_pid]
        ).fetchall()
    assert len(locks) <= 30, str(locks)


@pytest.mark.slow
def test_reading_a_job_leaves_few_locks(conn):
    for job in (1, SIZE.last_id):
        with conn.transaction():
            assert get_job(conn, job)
            [(locks,)] = conn.execute("select count(*) - 1 from pg_locks where pid = pg_backend_pid()")
        assert locks <= 30


@pytest.mark.slow
@pytest.mark.parametrize("condition", ['"kind": "k"', '"queue": "q"', '"key": "u"'])
def test_one_call_reads_past_jobs_of_another_status(db, condition):
    db.execute(
        "insert into supervisor.dead_letter (id, status, reason, finished_at, run_at, created_at, claims, attempts,"
        " max_attempts, crashes, max_crashes, priority, queue, kind, unique_key, payload, headers, errors)"
        " select n, case when n in (1, 500) then 'dead' else 'cancelled' end, 'operator', now(), now(), now(), 1, 1,"
        " 1, 0, 3, 0, 'q', 'k', 'u', '{}', '{}', '[]' from generate_series(1, 500) n"
    )
    find = "select ids, edge from supervisor.find_jobs(%s, 0, null, null, 1000, 10)"
    assert db.rows(find, [f'{{"status": ["dead"], {condition}}}']) == [([1, 500], None)]


@pytest.mark.slow
def test_thinning_passes_over_days_that_are_being_indexed(db):
    thin = """select supervisor.thin_history('{"*": 1000, "kind:k": 1}', 10)"""
    with db.connect() as builder, builder.transaction():
        builder.execute("lock table supervisor.history in share mode")
        assert db.rows(thin) == [(False,)]
    assert db.rows(thin) == [(True,)]


@pytest.mark.slow
async def test_a_supervisor_that_may_not_rebuild_indexes_builds_none():
    await asyncio.wait_for(keep_indexing(None, None, Settings.load(rebuild_indexes_mb=0), None), 30)
