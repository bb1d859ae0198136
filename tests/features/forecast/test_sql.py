"""A forecast reads little of a long history, and needs only the rights of a reader."""

import json

from supervisor import enqueue, forecast
from supervisor.core.db.statements import statement
from tests.db.budgets.meter import read_so_far
from tests.support.database import Database
from tests.support.roles import Roles


def test_a_reader_gets_a_forecast_from_only_the_end_of_the_history(db: Database, roles: Roles) -> None:
    db.execute(
        "insert into supervisor.history (id, finished_at, started_at, run_at, created_at, claims, attempts,"
        " max_attempts, crashes, max_crashes, priority, queue, kind)"
        " select n, now(), now() - interval '2 seconds', now(), now(), 1, 1, 1, 0, 1, 0, 'default', 'k'"
        " from generate_series(1, 50000) n"
    )
    conn = db.connect()
    [row] = conn.execute(statement("recent_runs", "supervisor"), {"pages": 10}).fetchall()
    assert row[:3] == ("default", 0, "k")
    assert 0 < row[3] < 5000
    with conn.transaction():
        before = read_so_far(conn)
        conn.execute(statement("recent_runs", "supervisor"), {"pages": 10})
        assert 10 <= sum(buffers for _, buffers in read_so_far(conn, before).values()) < 20
    job = enqueue(conn, "k")
    assert forecast(roles.connect("reader"), job).unknown == "no supervisor is running"


def test_just_after_midnight_the_last_runs_of_the_day_before_count(db):
    midnight = "(date_trunc('day', now(), 'UTC') + interval '24 hours')"
    text = statement("recent_runs", "supervisor").replace(b"now()", f"({midnight} + interval '1 minute')".encode())

    def ended(kind, count, seconds):
        db.execute(
            "insert into supervisor.history (id, finished_at, started_at, run_at, created_at, claims, attempts,"
            " max_attempts, crashes, max_crashes, priority, queue, kind) select n, at, at, at, at, 1, 1, 1, 0, 1, 0,"
            f" 'default', %s from generate_series(1, %s) n, lateral (select {midnight} + %s * interval '1 s') t (at)",
            [kind, count, seconds],
        )

    def counted():
        return {row[2]: row[3] for row in db.connect().execute(text, {"pages": 10})}

    ended("too old", 5, -900)
    ended("before", 20, -60)
    ended("after", 3, 30)
    assert counted() == {"before": 20, "after": 3}

    # Only the latest runs are read. With older ones beside them, the rate would be taken over a gap.
    ended("after", 5000, 40)
    assert list(counted()) == ["after"]


def test_only_the_supervisors_of_a_jobs_queue_count(db):
    def report(number, slots, **queues):
        detail = json.dumps({"slots": slots, "processes": 1, "workers": [], **queues})
        db.execute(
            "insert into supervisor.parent (id, name, host, pid, version, state, detail, expires_at)"
            " values (%s, 'a', 'a', 1, '0.10.0', 'ready', %s, 'infinity')",
            [number, detail],
        )

    def ran(kind, queue, seconds):
        db.execute(
            "insert into supervisor.history (id, finished_at, started_at, run_at, created_at, claims, attempts,"
            " max_attempts, crashes, max_crashes, priority, queue, kind)"
            " select n, now(), now() - %s * interval '1 s', now(), now(), 1, 1, 1, 0, 1, 0, %s, %s"
            " from generate_series(1001, 1010) n",
            [seconds, queue, kind],
        )

    def wait_s():
        start, now = forecast(conn, job).start, db.value("select now()")
        return (start.earliest - now).total_seconds(), (start.latest - now).total_seconds()

    conn = db.connect()
    ran("mail", "default", 10)
    ran("film", "video", 600)
    job = [enqueue(conn, "mail") for _ in range(21)][-1]
    db.execute("insert into supervisor.lane (queue, priority) values ('default', 0) on conflict do nothing")
    report(1, 100, queues=["video"])
    assert forecast(conn, job).unknown == "no running supervisor serves queue default"
    later = enqueue(conn, "mail", queue="nightly", in_=6 * 3600)  # its supervisor may start until then
    assert 5.9 * 3600 < (forecast(conn, later).start.earliest - db.value("select now()")).total_seconds() <= 6 * 3600
    report(2, 2, queues=["*"], excluded_queues=["video"])
    earliest_s, latest_s = wait_s()  # twenty jobs of ten seconds in two slots, whatever the films do
    assert 50 < earliest_s < 100 < latest_s < 200
    report(3, 100)  # of a release that does not report its queues
    assert wait_s()[0] < 5
