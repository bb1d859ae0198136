"""The calm after the faults: waiting for the queues to empty, for as long as they do.

    jobs left --> allowed(): how long they may take, by what is there
              --> wait(): until none is left, none has ended for a while though some are due, or the time is over
              --> reasons(): what each one that is left waits for, and who holds it

Always true: nothing is added any more. So the number of jobs left only falls, and a while in which it does not fall
although a job is due is a fault of the service.
"""

import sys
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

import psycopg

from supervisor.core.db.queries.gates import of_job
from tests.support.database import Database

STILL_S: Final = 45.0
"""Longer than any legitimate delay of all jobs: a lease, a time limit, the pauses between tries."""
BASE_S: Final = 60.0
SLOWEST_PER_S: Final = 15.0
"""Jobs that two services end at least in a second on a machine that others use too."""
_LONGEST_RUN_S: Final = 0.5
_SAID_EVERY_S: Final = 15.0

_LEFT: Final = """
select count(*)::int,
       coalesce(extract(epoch from min(run_at) filter (where status = 'queued' and waits_for is null) - now()),
                0)::float8,
       count(*) filter (where status = 'running')::int,
       coalesce((select jsonb_object_agg(w.waits_for, w.jobs) from (
           select j.waits_for, count(*) as jobs from supervisor.jobs j
            where j.waits_for is not null and j.status = 'queued' and j.id not in (select id from chaos_waiting)
            group by 1) w), '{}')
  from supervisor.jobs
 where status in ('queued', 'running') and id not in (select id from chaos_waiting)
"""
_SLOWEST_KEY: Final = """
select coalesce(max(jobs * step), 0)::float8 from (
    select count(*) as jobs, extract(epoch from max(rate_period)) / min(rate_limit) as step
      from supervisor.gated where rate_key is not null and (gate is null or gate < 8) group by rate_key
    union all
    select count(*), %(run_s)s / min(concurrency_limit)
      from supervisor.gated where concurrency_key is not null and (gate is null or gate < 8) group by concurrency_key
    union all
    select count(*), %(run_s)s
      from supervisor.gated where ordering_key is not null and (gate is null or gate < 8) group by ordering_key) keys
"""


@dataclass(frozen=True)
class Calm:
    """How it ended. `over`: why it ended before nothing was left."""

    took_s: float
    allowed_s: float
    left: int
    over: str = ""


def allowed(db: Database) -> float:
    """Seconds that the jobs there are may take: by their number, or by the key that lets go the fewest in a second.

    Keys hold up each other (a job may have several), so the slowest one counts twice.
    """
    left = int(db.value("select count(*) from supervisor.job"))
    return BASE_S + left / SLOWEST_PER_S + 2 * float(db.value(_SLOWEST_KEY, {"run_s": _LONGEST_RUN_S}))


def wait(db: Database, revive: Callable[[], None]) -> Calm:
    """Wait until no job is queued or running, except those that are held for a dead parent."""
    began = moved = said = time.monotonic()
    most_s = allowed(db)
    least: int | None = None
    while True:
        revive()
        asked = time.monotonic()
        left, due_in_s, running, gates = db.rows(_LEFT)[0]
        now = time.monotonic()
        if least is None or left < least or (due_in_s > 0 and not running and not gates):
            least, moved = left, now
        if left == 0:
            return Calm(now - began, most_s, 0)
        if now - moved > STILL_S:
            return Calm(now - began, most_s, left, f"no job has ended for {STILL_S:g} s")
        if now - began > most_s:
            return Calm(now - began, most_s, left, f"they may take {most_s:.0f} s")
        if now - said > _SAID_EVERY_S:
            said = now
            print(
                f"chaos: calm for {now - began:.0f} of at most {most_s:.0f} s, {left} jobs left: {running} running,"
                f" at gates {gates or 'none'}",
                file=sys.stderr,
                flush=True,
            )
        time.sleep(min(5.0, max(0.3, 5 * (now - asked))))  # to count a long queue takes time from the services


def reasons(db: Database, most: int = 50) -> list[tuple[Any, ...]]:
    """The jobs that are left (id, kind, status), the longest due first, and why each of them does not end."""
    found = db.rows(
        "select id, kind, status, crashes, suspect, run_at, extract(epoch from now() - run_at)::float8,"
        " locked_by, locked_until, last_error from supervisor.jobs"
        " where status in ('queued', 'running') and id not in (select id from chaos_waiting)"
        " order by waits_for is not null, run_at limit %s",
        [most],
    )
    with psycopg.connect(db.conninfo, autocommit=True) as conn:
        return [(job_id, kind, status, _why(db, conn, job_id, status, *rest)) for job_id, kind, status, *rest in found]


def _why(
    db: Database, conn: psycopg.Connection[Any], job_id: int, status: str, crashes: int, suspect: bool, run_at: Any,
    due_s: float, locked_by: str | None, locked_until: Any, last_error: str | None,
) -> str:  # fmt: skip
    if status == "running":
        return f"held by {locked_by or 'a session that is gone'} until {locked_until}"
    gate = of_job(conn, db.schema, job_id)
    if gate is not None and gate.gate is not None:
        keys = {"order": gate.ordering_key, "concurrency": gate.concurrency_key, "rate": gate.rate_key}
        key = f" {keys[gate.gate]!r}" if gate.gate in keys else ""
        held = db.rows("select id, status, locked_by from supervisor.jobs where id = any(%s)", [gate.holders])
        return f"at the gate {gate.gate}{key}: {gate.words}; {gate.whom or 'none holds it'} {held or ''}".rstrip()
    if due_s < 0:
        return f"not due before {run_at}"
    marks = f"{' suspect,' if suspect else ''} {crashes} crashes, last error {last_error!r}"
    return f"due for {due_s:.0f} s and taken by no worker;{marks}"
