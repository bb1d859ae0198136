"""Plans that no statistics can spoil: what the hot functions run, and how many pages a claim touches.

PostgreSQL 15 is Debian's and has auto_explain, so there the plans inside the functions are read; on 16 and
18 the pages that a call touches and the table's counter of sequential scans say the same.

TEST_FULL=1 takes the full sizes: 3,000,000 finished jobs, 1,000,000 scheduled, 200,000 in a queue that no
worker serves, 2,000 claims. The default is 10,000 finished jobs, a fiftieth of the others, and 100 claims. An index
of that size has few pages, so the test also counts the rows and index entries that a claim reads.
"""

import os
import re
import time
from functools import partial

import pytest

from supervisor import Job, Unavailable, cancel_jobs, delete_jobs, handler, reschedule_jobs, retry_jobs, signal
from supervisor.core.db.arrays import numbers, quoted
from supervisor.core.db.statements import statement
from supervisor.core.features.queue_limits.queries import Counting
from supervisor.core.model.claims import Lane, Mark
from supervisor.testing import drain
from tests.support import proc
from tests.support.database import Database
from tests.support.plans import Explained, as_large_as, buffers, faults, nodes, reads_jobs, scans
from tests.support.queue import Conn, Held, move_session, new_session_id, open_session, settle, sweep, work
from tests.support.queues import limit, settings
from tests.support.sizes import FULL

TIMES = 50 if FULL else 1
AHEAD = 198_000 if FULL else 18_000
STATISTICS = ("absent", "fresh", "misleading")
LANES = [Lane(f"q{n:02}", 0) for n in range(20)]


def fill(db: Database, ready: int, ahead: int, unserved: int = 0, finished: int = 0) -> None:
    """Add ready and scheduled jobs to 20 queues, *unserved* jobs to another queue, and *finished* ones to history."""
    db.execute(
        "insert into supervisor.job (kind, queue, run_at)"
        " select 'k', 'q' || to_char(n %% 20, 'FM00'), clock_timestamp() - interval '1 min'"
        " from generate_series(1, %s) n",
        [ready],
    )
    db.execute(
        "insert into supervisor.job (kind, queue, run_at)"
        " select 'k', 'q' || to_char(n %% 20, 'FM00'), clock_timestamp() + interval '30 d' + n * interval '1 s'"
        " from generate_series(1, %s) n",
        [ahead],
    )
    db.execute(
        "insert into supervisor.job (kind, queue) select 'k', 'unserved' from generate_series(1, %s)", [unserved]
    )
    db.execute(
        "insert into supervisor.history (id, finished_at, run_at, created_at, claims, attempts, max_attempts, crashes,"
        " max_crashes, priority, queue, kind) select n, now(), now(), now(), 1, 1, 20, 0, 3, 0, 'q01', 'k'"
        " from generate_series(1, %s) n",
        [finished],
    )


def prepared(db: Database, statistics: str, conns: list[Conn], **sizes: int) -> None:
    """Statistics as named, and plans of *conns* cached while the table was empty."""
    db.execute("alter table supervisor.job set (autovacuum_enabled = off)")
    if statistics == "misleading":
        db.execute("vacuum analyze supervisor.job")
    for conn in conns:
        for _ in range(7):  # more than the five after which a plan may become a generic one
            fill(db, 10, 10)
            assert everything(db, conn) == 10
        db.execute("delete from supervisor.job")
    fill(db, **sizes)
    if statistics == "fresh":
        db.execute("vacuum analyze supervisor.job")


def everything(db: Database, conn: Conn) -> int:
    """Each hot statement once; the number of jobs it claimed."""
    session, moved = new_session_id(), new_session_id()
    open_session(conn, session)
    claim = work(conn, session, 10, lanes=LANES, lookback_s=0.25)
    jobs = claim.jobs
    work(conn, session, 1, lanes=LANES, acks=jobs[:2], marks=claim.marks, foreign=("theirs",))
    settle(conn, session, jobs[2:4], ["failed", "released"][: len(jobs[2:4])], error="E")
    settle(conn, session, jobs[4:6], ["done", "dead"][: len(jobs[4:6])], error="E")
    move_session(conn, session, moved, jobs[6:])
    for foreign in ("{}", "{theirs}"):
        conn.execute(
            statement("low_water", "supervisor"),
            {
                "queues": quoted(lane.queue for lane in LANES), "priorities": numbers(lane.priority for lane in LANES),
                "mark_at": quoted(Mark().at for _ in LANES), "mark_id": numbers(0 for _ in LANES), "lookback_s": 1.0,
                "foreign": foreign,
            },
        )  # fmt: skip
    conn.execute(statement("discover", "supervisor"))
    sweep(conn, LANES[0], hi=Mark("2001-01-01 00:00:00+00"), front="2001-01-01 00:00:00+00")
    conn.execute("select * from supervisor.cancel_job(%s)", [[job.id for job in jobs[8:]]])
    conn.execute("update supervisor.session set closed_at = now(), closed_as = 'reaped' where id = %s", [moved])
    for lane in sorted({Lane(job.queue, job.priority) for job in jobs[6:]}):
        sweep(conn, lane, hi=Mark("infinity"))
    return len(jobs)


# -- the plans themselves -----------------------------------------------------------------------


@pytest.mark.pg("15")
@pytest.mark.parametrize("statistics", STATISTICS)
def test_no_hot_statement_scans_or_sorts_jobs(db: Database, statistics: str) -> None:
    """On a large table, with plans cached while the table was empty and with fresh ones."""
    cached = Explained(db)
    prepared(db, statistics, [cached.conn], ready=2000, ahead=AHEAD)
    fresh = Explained(db)
    for explained in (cached, fresh):
        explained.begin()
        assert everything(db, explained.conn) == 10
        of_jobs = [(query, plan) for query, plan in explained.plans if reads_jobs(plan)]
        assert len(of_jobs) > 30
        wrong = [(query, fault) for query, plan in of_jobs for fault in faults(plan)]
        # cancel_job sorts the jobs that it was given, to lock them in its order.
        assert [item for item in wrong if item[1] != "Sort of jobs" or "j.id = any (p_ids)" not in item[0]] == []
        explained.conn.close()


@handler("plans.waits", fair_key="tenant {n}")
def waits(job: Job, n: int) -> None:
    job.step("first", abs, n)
    job.wait_for(f"go {n}")
    job.sleep("rest", 60)


@handler("plans.lacks", needs="provider")
def lacks() -> None:
    raise Unavailable("provider")


@pytest.mark.pg("15")
def test_no_look_up_by_id_reads_a_whole_partial_index(db: Database) -> None:
    """Plans are cached while these indexes are empty. Each job would then read the entries of all that wait."""
    explained = Explained(db)
    conn = explained.conn
    conn.execute("vacuum analyze")
    explained.begin()
    ids = [waits.enqueue(conn, n=n).id for n in range(8)] + [lacks.enqueue(conn).id for _ in range(8)]
    drain(conn)
    signal(conn, "go 0")
    drain(conn)
    for one in ids:
        reschedule_jobs(conn, [one], in_=0)
        cancel_jobs(conn, [one])
        retry_jobs(conn, [one])
    conn.execute("select waits_for from supervisor.jobs where id = %s", [ids[1]])
    delete_jobs(conn, ids)
    partial = {name for (name,) in db.rows("select indexrelid::regclass::text from pg_index where indpred is not null")}
    scans = [(query, node) for query, plan in explained.plans for node in nodes(plan) if "Index Name" in node]
    assert {"step_pkey", "need_job_pkey"} <= {node["Index Name"] for _, node in scans}
    assert {
        (node["Index Name"], query)
        for query, node in scans
        if f"supervisor.{node['Index Name']}" in partial
        and "Index Cond" not in node
        and re.search(r"\b(job_)?id = ", node.get("Filter", ""))
    } == set()
    conn.close()


@pytest.mark.pg("15")
@pytest.mark.parametrize("statistics", STATISTICS)
def test_no_statement_of_queues_with_settings_scans_or_sorts_jobs(db: Database, statistics: str) -> None:
    """The same with limits and a pause among the queues asked for: claims, looks, counting."""
    db.rows("select supervisor.pause_queue('q19')")
    cached = Explained(db)
    for number in (0, 1, 2):
        limit(db, 5, f"q{number:02}")
    prepared(db, statistics, [cached.conn], ready=2000, ahead=AHEAD)
    fresh = Explained(db)
    for explained in (cached, fresh):
        explained.begin()
        assert everything(db, explained.conn) == 10
        [one, *_] = settings(db)
        counting = Counting(one)
        counting.step(explained.conn, "supervisor")
        counting.step(explained.conn, "supervisor")
        of_jobs = [(query, plan) for query, plan in explained.plans if reads_jobs(plan)]
        asked = " ".join(query for query, _ in of_jobs)
        assert all(word in asked for word in ("held (id, token)", "with part as materialized", "v_queue")), asked
        wrong = [(query, fault) for query, plan in of_jobs for fault in faults(plan)]
        assert [item for item in wrong if item[1] != "Sort of jobs" or "j.id = any (p_ids)" not in item[0]] == []
        explained.conn.close()


# -- what they cost -----------------------------------------------------------------------------


def entries_read(conn: Conn) -> int:
    """Rows and index entries that all scans of jobs and of their history have read so far."""
    conn.execute("select pg_stat_force_next_flush()")
    [(count,)] = conn.execute(
        "select sum(pg_stat_get_tuples_returned(oid)) from pg_class"
        " where relnamespace = 'supervisor'::regnamespace and relname ~ '^(job|history)'"
    ).fetchall()
    return int(count)


@pytest.mark.pg("15", "16", "18")
@pytest.mark.parametrize("statistics", STATISTICS)
@pytest.mark.timeout(1200 if FULL else 180)
def test_a_claim_touches_few_pages_however_big_the_table(db: Database, statistics: str) -> None:
    """Under 500 pages per claim and no sequential scan; at full size under 20 ms in 99 of 100, not counting
    the time in which this machine ran something else."""
    conn = db.connect()
    prepared(
        db, statistics, [conn],
        ready=1000, ahead=20_000 * TIMES, unserved=4_000 * TIMES, finished=3_000_000 if FULL else 10_000,
    )  # fmt: skip
    session = new_session_id()
    open_session(conn, session)
    work(conn, session, 1, lanes=LANES)
    before = scans(conn)
    marks: dict[Lane, Mark] = {}
    touched, read = [], []
    took: list[float] = []
    pids = (os.getpid(), conn.info.backend_pid)
    for number in range(2000 if FULL else 100):
        claim = partial(
            work,
            session=session,
            limit=7,
            lanes=LANES[number % 20 :] + LANES[: number % 20],
            marks=marks,
            lookback_s=0.25,
        )
        if number % 10 == 0:
            read_before = entries_read(conn)
            touched.append(buffers(conn, claim))
            read.append(entries_read(conn) - read_before)
        else:
            began, starved = time.monotonic(), sum(map(proc.starved_s, pids))
            marks.update(claim(conn).marks)
            took.append(time.monotonic() - began - (sum(map(proc.starved_s, pids)) - starved))
    assert scans(conn) == before
    assert max(touched) < 500, touched
    assert 0 < max(read) < 1000, read  # fewer than the scheduled jobs of a single lane
    took.sort()
    median, p99 = took[len(took) // 2], took[-(len(took) // 100) - 1]
    print(f">>> {len(took)} claims: median {median * 1e3:.1f} ms, p99 {p99 * 1e3:.1f} ms")
    if FULL:
        assert p99 < 0.02


@pytest.mark.pg("15", "16", "18")
@pytest.mark.parametrize("statistics", STATISTICS)
def test_settling_runs_touches_few_pages_however_big_the_table(db: Database, statistics: str) -> None:
    """An ack that used the lane index to look up an id would read the whole index."""
    conn = db.connect()
    prepared(db, statistics, [conn], ready=2000, ahead=50_000 if FULL else 2000, unserved=as_large_as(db, 50_000))
    session = new_session_id()
    open_session(conn, session)
    before = scans(conn)

    def claimed() -> list[Held]:
        return work(conn, session, 10, lanes=LANES).jobs

    jobs = claimed()
    assert len(jobs) == 10
    assert buffers(conn, lambda to: work(to, session, 0, acks=jobs)) < 500
    for events in (["failed"] * 10, ["released"] * 10, ["dead"] * 10, ["done"] * 10):
        jobs = claimed()
        assert buffers(conn, partial(settle, session=session, jobs=jobs, event=events, error="E")) < 1500
    jobs = claimed()
    assert buffers(conn, lambda to: move_session(to, session, new_session_id(), jobs)) < 500
    assert scans(conn) == before
