"""Large numbers of waiting jobs are counted less often. Due jobs and small numbers are counted at every refresh."""

from dataclasses import replace

import pytest

from supervisor.core.db.queries import depths as depths_sql
from supervisor.core.db.queries import figures
from supervisor.core.db.queries import status as status_sql
from tests.db.sweeping import pause
from tests.support.jobs import enqueue
from tests.support.queue import Holder
from tests.support.waiting import wait_slowly

MANY = 300


@pytest.fixture
def waiting(db, monkeypatch):
    monkeypatch.setattr(figures, "COSTLY_ROWS", 100)
    monkeypatch.setattr(figures, "_WAITING_ROWS_PER_REFRESH", 20)
    enqueue(db, "k", count=MANY, delay=86400)
    enqueue(db, "k", count=MANY, queue="blocked", ordering_key="o", delay=86400)
    enqueue(db, "k", count=MANY, queue="paused")
    enqueue(db, "k", count=3, queue="small", delay=86400)
    pause(db, "paused")
    db.execute("select supervisor.discover()")


async def refresh(db):
    """Count as a new supervisor does. Return the counts by queue, and how many entries of the lanes were read."""
    async with await db.aconnect() as conn, conn.transaction():
        result = await figures.depths_for_supervisor(10).count(conn, db.schema)
        read = await conn.execute("select pg_stat_get_xact_tuples_returned('supervisor.job_lane'::regclass)")
        return {depth.queue: depth for depth in result.queues}, (await read.fetchone())[0]


@pytest.mark.pg("15", "18")
@pytest.mark.parametrize("limit", [200, 10_000])
async def test_a_refresh_has_every_field_without_reading_the_waiting_jobs(db, waiting, limit, monkeypatch):
    monkeypatch.setattr(depths_sql, "MAX_COUNTED", limit)
    db.execute(
        "with asleep as (update supervisor.job set gated = true where id <= 7 returning id)"
        " insert into supervisor.step (job_id, name, number, place, kind, state)"
        " select id, 'nap', 1, 1, 'sleep', 'waiting' from asleep"
    )
    Holder(db)
    await refresh(db)
    reused, entries = await refresh(db)
    async with await db.aconnect() as conn:
        counted = (await depths_sql.depths(conn, db.schema)).queues

    def comparable(depth):
        return replace(depth, oldest_due_s=bool(depth.oldest_due_s), at_least=sorted(depth.at_least))

    assert list(map(comparable, reused.values())) == list(map(comparable, counted))
    assert (reused["default"].waiting, reused["blocked"].later_at_gates) == (7, min(limit, MANY))
    assert 0 < entries < MANY / 10


async def test_due_jobs_ages_and_small_numbers_are_always_fresh(db, waiting):
    before, _ = await refresh(db)
    enqueue(db, "k", count=5)
    Holder(db).claim(2)
    enqueue(db, "k", count=4, ordering_key="other")
    for queue in ("default", "small"):
        enqueue(db, "k", queue=queue, delay=86400)
    after, _ = await refresh(db)
    default = after["default"]
    assert (default.due, default.running, default.waiting, default.scheduled) == (3, 2, 4, MANY)
    assert after["small"].scheduled == 4
    assert after["paused"].oldest_due_s > before["paused"].oldest_due_s


async def test_the_last_running_jobs_of_a_paused_queue_are_counted_down(db, waiting):
    enqueue(db, "k", count=MANY)
    holder = Holder(db)
    jobs = holder.claim(3).jobs
    pause(db)
    running = []
    for job in jobs:
        holder.ack(job)
        running.append((await refresh(db))[0]["default"].running)
    assert running == [2, 1, 0]


@pytest.mark.parametrize(
    "change",
    [
        "select supervisor.resume_queue('paused')",
        "delete from supervisor.job where queue = 'default'",
        "update supervisor.figure set counted_at = counted_at - interval '301 s'",
        "update supervisor.figure set counted_at = counted_at + interval '1 hour'",
    ],
    ids=["resumed", "emptied", "expired", "clock set back"],
)
async def test_large_counts_are_renewed(db, waiting, change):
    await refresh(db)
    enqueue(db, "k", queue="paused")
    assert (await refresh(db))[0]["paused"].due == MANY
    db.execute(change)
    assert (await refresh(db))[0]["paused"].due == MANY + 1


async def test_a_capped_backlog_does_not_dip_when_the_large_counts_are_renewed(db, waiting, monkeypatch):
    monkeypatch.setattr(depths_sql, "MAX_COUNTED_TOTAL", 400)
    enqueue(db, "k", count=500, queue="small")
    assert [(await refresh(db))[0]["small"].due for _ in range(2)] == [400, 400]


def test_a_supervisor_shares_large_counts_and_keeps_them_up_to_date(db, service):
    jobs, conn = figures.COSTLY_ROWS, db.connect()
    enqueue(db, "k", count=jobs, delay=86400)
    running = service(processes=1, watch_every_s=0.2, health_port="auto")
    db.wait_for("select count(*) from supervisor.figure where name in ('depths', 'large counts')", 2, 30)
    enqueue(db, "k", delay=86400)
    wait_slowly(lambda: running.metric("supervisor_queue_jobs", status="scheduled") == jobs + 1, 30, "it counts again")
    assert status_sql.depths(conn, db.schema)[0].scheduled == jobs + 1
