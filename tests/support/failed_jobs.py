"""Failed and dead jobs, made without a supervisor."""

import json

from tests.support.database import Database
from tests.support.jobs import enqueue
from tests.support.queue import Holder

ORIGIN = "digest-of-the-branch"


def bury(
    db: Database, count: int, *, status: str = "dead", kind: str = "mail", error: str = "no", key: str = ""
) -> list[int]:
    """Make dead letters, as a job's last failure does; their ids."""
    ids = [
        row[0]
        for row in db.rows(
            "insert into supervisor.job (kind, unique_key, attempts, last_error)"
            " select %s, nullif(%s, ''), 3, %s from generate_series(1, %s) returning id",
            [kind, key, error, count],
        )
    ]
    db.execute("select supervisor.bury(id, %s, 'attempts') from unnest(%s::bigint[]) as x (id)", [status, ids])
    return ids


def dead_with(db, *steps):
    """A dead job with these steps, in this order. Each begins a second after the one before, and ends at once."""
    [job_id] = bury(db, 1)
    db.execute("insert into supervisor.gated (job_id, due_at) values (%s, now())", [job_id])
    for place, step in enumerate(steps, 1):
        at = f"2026-01-01 00:00:{place:02}+00"
        row = {"job_id": job_id, "number": 1, "place": 10 * place, "kind": "step", "failures": 0, "origin": ORIGIN}
        row |= {"began_at": at, "ended_at": at if step["state"] in ("done", "failed") else None} | step
        db.execute(
            "insert into supervisor.step select * from json_populate_record(null::supervisor.step, %s)",
            [json.dumps(row)],
        )
    return job_id


def fail(db: Database, text: str, *, dead: bool, jobs: int = 1, kind: str = "k") -> list[int]:
    """Jobs whose only run has failed with *text*; their ids."""
    ids = enqueue(db, kind, count=jobs, max_attempts=1 if dead else 5)
    holder = Holder(db)
    for job in holder.claim(jobs).jobs:
        holder.settle(job, "failed", error=text)
    return ids
