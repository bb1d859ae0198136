"""A steady load during an outage, and the checks that everything works afterwards."""

import threading
import time
from collections.abc import Callable
from datetime import datetime
from typing import Any

import psycopg

from supervisor.core.client.enqueueing import enqueue, enqueue_many
from supervisor.core.model.new_job import NewJob
from tests.support.database import Database
from tests.support.service import Event, Service
from tests.support.sizes import FULL, within
from tests.support.waiting import wait_until

WARM_UP = 300 if FULL else 50  # jobs that are done before a fault begins
BACK_S = within(10, busy_s=30)  # until a supervisor works again
ERRORS = ("warning", "error", "critical")


class Load(threading.Thread):
    """Enqueues small jobs at a steady rate, straight at the server; goes on when it was away."""

    def __init__(self, db: Database, per_s: int, kind: str = "t.effect") -> None:
        super().__init__(name="load", daemon=True)
        self._db, self.per_s, self._kind = db, per_s, kind
        self._end = threading.Event()
        self.jobs: list[int] = []
        self.unsure = 0

    def run(self) -> None:
        conn: psycopg.Connection[Any] | None = None
        while not self._end.wait((batch := max(1, self.per_s // 20)) / self.per_s):
            try:
                if conn is None or conn.closed:
                    conn = psycopg.connect(self._db.conninfo, autocommit=True, connect_timeout=5)
                self.jobs += [job.id for job in enqueue_many(conn, [NewJob(self._kind)] * batch)]
            except psycopg.Error:  # away, or up and refusing to write
                self.unsure += batch
        if conn is not None:
            conn.close()

    def stop(self) -> list[int]:
        self._end.set()
        self.join(30)
        return self.jobs


def wait_out(seconds: float, meanwhile: Callable[[], None] = lambda: None, every_s: float = 0.25) -> None:
    """Let an outage last so long, looking on."""
    end = time.monotonic() + seconds
    meanwhile()
    while (left := end - time.monotonic()) > 0:
        time.sleep(min(left, every_s))
        meanwhile()


def error_rates(events: list[Event]) -> dict[str, int]:
    """The most lines within one second, for each event name, process and source of warnings and errors."""
    times: dict[tuple[Any, ...], list[float]] = {}
    for event in events:
        if event.get("level") in ERRORS:
            who = (event["event"], event.get("pid"), event.get("slot"), event.get("logger"))
            when = datetime.fromisoformat(str(event["timestamp"]).replace("Z", "+00:00")).timestamp()
            times.setdefault(who, []).append(when)
    worst: dict[str, int] = {}
    for who, found in times.items():
        most = max(sum(1 for other in found if at <= other < at + 0.95) for at in found)
        worst[who[0]] = max(worst.get(who[0], 0), most)
    return worst


def all_done(db: Database, jobs: list[int], deadline_s: float = 30) -> None:
    """Wait until nothing is left; nothing may be stuck, dead or lost."""
    db.wait_for("select count(*) from supervisor.job", 0, deadline_s)
    assert set(db.statuses()) == {"done"}
    done = {row[0] for row in db.rows("select id from supervisor.history")}
    assert set(jobs) <= done


def assert_every_part_works(db: Database, service: Service) -> None:
    """Listener, renewals, reaper, delayed jobs, beat and metrics, each by what it does."""
    expires, beats = (
        f"select max(expires_at) from supervisor.{table}" for table in ("session where closed_at is null", "parent")
    )
    seen, beat = db.value(expires), db.value(beats)
    conn = db.connect()
    job = enqueue(conn, "t.effect").id
    db.wait_for("select status from supervisor.jobs where id = %s", "done", within(2, busy_s=20), [job])  # no poll
    late = enqueue(conn, "t.effect", in_=0.5).id
    db.wait_for("select status from supervisor.jobs where id = %s", "done", within(5, busy_s=20), [late])
    # A job in a new queue, and a job of an expired session: the sweep and the reaper must find them.
    lost = enqueue(conn, "t.effect", queue="lost").id
    db.wait_for("select status from supervisor.jobs where id = %s", "done", within(5, busy_s=20), [lost])
    db.execute(
        "insert into supervisor.session (id, name, expires_at) values (4711, '', clock_timestamp() - interval '1 s')"
    )
    held = db.value(
        "insert into supervisor.job (kind, lease, claims, attempts) values ('t.effect', 4711, 1, 1) returning id"
    )
    db.wait_for("select status from supervisor.jobs where id = %s", "done", BACK_S, [held])
    wait_until(lambda: db.value(expires) > seen, 15, "leases are renewed")
    wait_until(lambda: db.value(beats) > beat, 15, "it beats")
    assert service.metric("supervisor_jobs_total", outcome="done") > 0
