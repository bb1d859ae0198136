"""The tables tally and run_stats: counts that are added once, whatever the database does, and pruned."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from math import inf

import pytest

from supervisor.core.db.connections.link import Link
from supervisor.core.db.queries import retention as retention_sql
from supervisor.core.db.queries import run_stats
from supervisor.core.metrics.counters import RUN_SECONDS, WAIT_SECONDS
from supervisor.core.runtime.clock import DbClock
from supervisor.errors import DatabaseUnavailable
from supervisor.service.parent.reporting.throughput import MAX_BUFFERED_ROWS, Figure, Throughput
from tests.db.shared import shares_db
from tests.support.database import Database
from tests.support.proxy import Proxy
from tests.support.queue import pruning

pytestmark = shares_db

Totals = dict[Figure, float]


@asynccontextmanager
async def tally(
    conninfo: str, totals: Totals, clock: DbClock | None = None, patience_s: float = 1
) -> AsyncIterator[Throughput]:
    """One over a connection of its own that gives up soon."""
    link = Link(conninfo, name="tally", statement_timeout_s=patience_s, connect_timeout_s=patience_s)
    try:
        yield Throughput(link, "supervisor", totals=lambda: totals, clock=clock or DbClock())
    finally:
        await link.close()


def stored(db: Database) -> dict[tuple[str, str], int]:
    """The tally by queue and event. Each period of run_stats must have as many done jobs."""
    rows = db.rows("select queue, event, sum(n)::int from supervisor.tally group by 1, 2")
    for period_s in run_stats.PERIODS_S:
        done = db.value("select coalesce(sum(done), 0) from supervisor.run_stats where period_s = %s", [period_s])
        assert done == sum(n for _, event, n in rows if event == "done")
    return {(queue, event): n for queue, event, n in rows}


async def test_only_new_counts_are_added_to_the_shared_totals(db: Database) -> None:
    mine: Totals = {("mail", "k", "end", "done"): 5, ("mail", "k", "end", "failed"): 1}
    theirs: Totals = {("mail", "k", "end", "done"): 100}
    async with tally(db.conninfo, mine) as one, tally(db.conninfo, theirs) as other:
        for counted in (one, other):
            counted.sample_counters()
            await counted.write()
        mine["mail", "k", "end", "done"] = 8
        one.sample_counters()
        await one.write()
        await one.write()
    assert stored(db) == {("mail", "done"): 108, ("mail", "failed"): 1}
    assert db.value("select bool_and(minute = date_trunc('minute', minute)) from supervisor.tally")
    assert db.value("select bool_and(minute between now() - interval '2 min' and now()) from supervisor.tally")


async def test_all_uncharged_requeues_count_as_released(db: Database) -> None:
    totals: Totals = {
        ("q", "k", "end", "released"): 1,
        ("q", "k", "end", "interrupted"): 2,
        ("q", "k", "end", "suspect"): 3,
        ("q", "k", "end", "crashed"): 4,
    }
    async with tally(db.conninfo, totals) as one:
        one.sample_counters()
        await one.write()
    assert stored(db) == {("q", "released"): 6, ("q", "crashed"): 4}


async def test_while_the_database_is_down_counts_are_kept_and_added_once_later(db: Database) -> None:
    totals: Totals = {("q", "k", "end", "done"): 1}
    with Proxy(db.conninfo) as proxy:
        async with tally(proxy.conninfo, totals) as one:
            proxy.refuse = lambda _: True
            for _ in range(3):
                one.sample_counters()
                with pytest.raises(DatabaseUnavailable):
                    await one.write()
                totals["q", "k", "end", "done"] += 10
            proxy.refuse = lambda _: False
            one.sample_counters()
            await one.write()
    assert stored(db) == {("q", "done"): 31}


@pytest.mark.pg("15", "16", "18")
async def test_when_the_answer_to_the_commit_is_lost_nothing_is_added_twice(db: Database) -> None:
    """The server is asked what became of that transaction: here it was committed."""
    totals: Totals = {("q", "k", "end", "done"): 7}
    with Proxy(db.conninfo) as proxy:
        async with tally(proxy.conninfo, totals) as one:
            one.sample_counters()
            proxy.lose(lambda sql: "commit" if sql.lower().startswith("commit") else None)
            with pytest.raises(DatabaseUnavailable) as lost:
                await one.write()
            assert lost.value.unsure
            assert proxy.lost["commit"] == 1
            assert stored(db) == {("q", "done"): 7}, "the server had committed it"
            proxy.lose(None)
            totals["q", "k", "end", "done"] = 9
            one.sample_counters()
            await one.write()
    assert stored(db) == {("q", "done"): 9}


@pytest.mark.pg("15", "16", "18")
async def test_counts_are_added_again_after_a_rollback(db: Database) -> None:
    """The answer to the insert is lost and the connection with it: the server undoes it."""
    totals: Totals = {("q", "k", "end", "done"): 7}
    with Proxy(db.conninfo) as proxy:
        async with tally(proxy.conninfo, totals) as one:
            one.sample_counters()
            proxy.lose(lambda sql: "insert" if "insert into" in sql.lower() else None)
            with pytest.raises(DatabaseUnavailable):
                await one.write()
            proxy.lose(None)
            db.wait_for("select count(*) from pg_stat_activity where application_name = 'tally'", 0)
            assert stored(db) == {}
            await one.write()
    assert stored(db) == {("q", "done"): 7}


async def test_pending_counts_are_bounded_and_keep_their_sum(db: Database) -> None:
    """A day without a database: times get coarser, counts do not get lost."""
    now = [1_900_000_000.0]
    clock = DbClock(now=lambda: now[0], wall=lambda: now[0])
    totals: Totals = {}
    async with tally(db.conninfo, totals, clock, patience_s=30) as one:
        for minute in range(24 * 60):
            for queue in range(20):
                totals[f"q{queue}", "k", "end", "done"] = float(minute + 1)
            one.sample_counters()
            now[0] += 60
            assert len(one._kept) <= MAX_BUFFERED_ROWS
        await one.write()
    assert stored(db) == {(f"q{queue}", "done"): 24 * 60 for queue in range(20)}


async def test_counts_of_more_than_a_week_ago_are_pruned_in_batches(db: Database) -> None:
    db.execute(
        "insert into supervisor.tally select now() - n * interval '1 day', 'q', 'done', 1 from generate_series(0, 20) n"
    )
    async with await db.aconnect() as conn:
        gone = [(await retention_sql.prune(conn, "supervisor", ["tally"], keep={}, limit=5))[0] for _ in range(4)]
    assert gone == [5, 5, 4, 0]
    assert db.value("select count(*) from supervisor.tally") == 7


@pytest.mark.pg("15", "18")
async def test_times_add_up_in_each_period_and_nothing_new_sends_nothing(db: Database) -> None:
    first = 88_000 * run_stats.SIX_HOURS_S
    now = [float(first)]
    totals: Totals = {("q", "k", "run", "0.1"): 19, ("q", "k", "run", "sum"): 1.5, ("r", "k", "wait", "5.0"): 2}
    async with tally(db.conninfo, totals, DbClock(now=lambda: now[0], wall=lambda: now[0])) as one:
        one.sample_counters()
        await one.write()
        now[0] += 60
        totals |= {("q", "k", "run", "+Inf"): 1, ("q", "k", "run", "sum"): 2000, ("r", "k", "wait", "5.0"): 3}
        one.sample_counters()
        await one.write()
        db.execute("drop table supervisor.tally")  # any further write would fail
        one.sample_counters()
        await one.write()
    conn = db.connect()
    for period_s in run_stats.PERIODS_S:
        periods, queues = run_stats.sums(conn, db.schema, run_stats.StatsSelection(period_s, first, 2, "queue"))
        assert [sum(stats.run.buckets.values()) for stats in periods] == ([19, 1] if period_s == 60 else [20, 0])
        run = queues["q"].run
        assert (run.mean_s, run.percentile_bound_s(95), run.percentile_bound_s(99)) == (100, 0.1, inf)
        assert (queues["r"].wait.buckets[5], queues["r"].run.percentile_bound_s(95)) == (3, None)


def test_the_buckets_are_those_of_the_stored_rows() -> None:
    """Rows of run_stats know a bucket by its position. Other bounds need a migration."""
    assert RUN_SECONDS == (0.005, 0.02, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30, 60, 300, 1800)
    assert WAIT_SECONDS == (0.005, 0.02, 0.05, 0.1, 0.25, 0.5, 1, 5, 15, 60, 300, 1800, 7200)


def test_144_rows_of_each_period_stay(db: Database) -> None:
    db.execute(
        "insert into supervisor.run_stats select p, now() - n * p * interval '1 s', 'q', 'k', 1, 0, 0, 0, 0, '{}', 0,"
        " '{}' from unnest(%s::int[]) p, generate_series(0, 147) n",
        [list(run_stats.PERIODS_S)],
    )
    assert [db.value(pruning(limit=5)) for _ in range(4)] == [5, 5, 2, 0]
    assert db.rows("select count(*) from supervisor.run_stats group by period_s") == [(144,)] * 3
