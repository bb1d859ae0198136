"""A filter by kind, queue or key finds the same jobs with any share of its indexes, and with them reads few others."""

import asyncio
from functools import partial

import pytest

from bench.tools.ageing import Size, age
from supervisor import get_job
from supervisor.adapters.psycopg import PsycopgAdapter
from supervisor.control import paging
from supervisor.control.selection import select
from supervisor.db.connections.link import Link
from supervisor.parent.maintenance.day_indexes import index_days
from tests.support.upkeep import linked

SIZE = Size(days=6, done=6_000, dead=1_200, waiting=2_400, keys=2, queues=7, schedules=1)
HAS_KEY = """'{0}' in (unique_key, (select h.unique_key from supervisor.unique_hold h where h.job_id = id))
    or id in (select job_id from supervisor.gated g where '{0}' in (g.ordering_key, g.concurrency_key, g.rate_key))"""
FILTERS = [
    *(({"kind": kind}, f"kind = '{kind}'") for kind in ("aged.3", "aged.sleep", "none")),
    *(({"key": key}, HAS_KEY.format(key)) for key in ("aged:1", "aged-rest:2", "none")),
    ({"queue": "aged-1"}, "queue = 'aged-1'"),
    ({"queue": "aged-1", "kind": "aged.3"}, "queue = 'aged-1' and kind = 'aged.3'"),
    ({"queue": "aged-1", "status": "dead"}, "queue = 'aged-1' and status = 'dead'"),
    ({"kind": "aged.3", "within": 1800}, "false"),
    ({"kind": "aged.3", "within": 10**6}, "kind = 'aged.3'"),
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


@pytest.mark.pg("15", "18")
def test_pages_and_commands_reach_each_job_once_whichever_indexes_are_built(conn):
    run = PsycopgAdapter(conn).run
    for change in (None, partial(lose_index, conn, 3), partial(conn.execute, "drop index supervisor.history_by_key")):
        if change:
            change()
        for filters, condition in FILTERS:
            [(ids,)] = conn.execute(f"select array(select id from supervisor.jobs where {condition} order by id)")
            wanted, down, up = select(filters), [], []
            before, place = SIZE.last_id + 1, run(paging.begin("supervisor"))
            while before:
                page = run(paging.page("supervisor", wanted, before=before, limit=120))
                down, before = down + [row.id for row in page.rows], page.older
            while place:
                found, place = run(paging.next_batch("supervisor", wanted, place, window=300, most=70))
                up += found
            assert down[::-1] == up == ids, filters


def test_upkeep_indexes_the_days_that_are_over_and_filters_then_skip_their_other_jobs(db, conn):
    async def upkeep():
        async with linked(db) as link:
            own = partial(Link, db.conninfo, name="index", statement_timeout_s=60, connect_timeout_s=30)
            await index_days(link, own, "supervisor")

    def looked(by):
        return PsycopgAdapter(conn).run(paging.page("supervisor", select({by: "none"}), limit=50)).looked

    for days_ago in (1, 5):
        lose_index(conn, days_ago)
    assert looked("kind") > SIZE.done / 2
    [(today, done_today)] = conn.execute(
        "select day, (select count(*) from supervisor.history where finished_at >= day)"
        " from date_trunc('day', now(), 'UTC') day"
    )
    asyncio.run(upkeep())

    assert db.rows("select supervisor.indexed_until() between %s and now()", [today]) == [(True,)]
    assert max(looked("kind"), looked("queue")) <= done_today
    assert looked("key") == 0


def test_reading_a_job_leaves_few_locks(conn):
    for job in (1, SIZE.last_id):
        with conn.transaction():
            assert get_job(conn, job)
            [(locks,)] = conn.execute("select count(*) - 1 from pg_locks where pid = pg_backend_pid()")
        assert locks <= 30
