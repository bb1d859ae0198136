"""Enqueue jobs by the SQL function, as any language would, and ask what became of them."""

import json
from typing import Any

from tests.support.database import Database


def enqueue(
    db: Database, kind: str, payload: dict[str, Any] | None = None, count: int = 1, **options: Any
) -> list[int]:
    """Add *count* equal jobs in one statement; their ids."""
    job = {"kind": kind, "payload": payload or {}, **options}
    return enqueue_all(db, [job] * count)


def enqueue_all(db: Database, jobs: list[dict[str, Any]]) -> list[int]:
    """Add *jobs*, objects with the names of the function's parameters, in one statement; their ids in order."""
    rows = db.rows(f"select id from {db.schema}.enqueue_many(%s::jsonb) order by ord", [json.dumps(jobs)])
    return [row[0] for row in rows]


def wait_done(db: Database, count: int, deadline_s: float = 30.0) -> None:
    """Wait until *count* jobs are done."""
    db.wait_for(f"select count(*)::int from {db.schema}.history", count, deadline_s)


def job(db: Database, job_id: int) -> dict[str, Any]:
    """The public view's row of one job."""
    return dict(db.value(f"select to_jsonb(j) from {db.schema}.jobs j where id = %s", [job_id]))


def dead(db: Database, kind: str, payload: str = "{}", **keys: str) -> tuple[int, str]:
    """A dead job; its id and kind."""
    [(job_id,)] = db.rows(
        "select id from supervisor.enqueue(%s, %s::jsonb, ordering_key => %s)", [kind, payload, keys.get("order")]
    )
    db.execute("update supervisor.job set max_attempts = 1, last_error = 'ValueError: before' where id = %s", [job_id])
    db.execute("select supervisor.bury(%s, 'dead', 'attempts')", [job_id])
    return job_id, kind


def end_sleep(db: Database, job_id: int) -> None:
    """Let the time come for a job that waits in `job.sleep`."""
    db.execute(
        "with ended as (update supervisor.step set until = now() where job_id = %s and kind = 'sleep' returning job_id)"
        " update supervisor.job set run_at = now() where id in (select job_id from ended)",
        [job_id],
    )


def keep_sweeps_out(db: Database) -> None:
    """Hold the sweeper's lock. A slow sweep raises a lane's mark, and jobs that go back then get the mark's time."""
    db.execute("select pg_advisory_lock(hashtextextended(%s, 0))", [f"pg-supervisor tend {db.schema}"])
    found = f"select distinct queue, priority from {db.schema}.job"  # the sweeper also discovers the lanes
    db.execute(f"insert into {db.schema}.lane (queue, priority) {found} on conflict do nothing")
