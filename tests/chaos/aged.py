"""Chaos on an aged database. Its jobs must all be as they were; then they are taken out for the checker."""

from bench.tools.ageing import Size
from tests.support.database import Database

_IDS = {"job": "id", "dead_letter": "id", "history": "id", "gated": "job_id", "step": "job_id", "job_after": "child"}


def take_out(db: Database, size: Size) -> None:
    [found] = db.rows(
        "select count(*), count(*) filter (where status = 'queued' and claims = 0) from supervisor.jobs where id <= %s",
        [size.last_id],
    )
    changed = db.rows(
        "select kind, status::text, count(*), min(last_error) from supervisor.jobs"
        " where id > %s and id <= %s and (status <> 'queued' or claims > 0) group by 1, 2",
        [size.last_id - size.waiting, size.last_id],
    )
    assert found == (size.last_id, size.waiting), f"{found[0]} aged jobs are left, and these have changed: {changed}"
    for (part,) in db.rows("select part from supervisor.history_days() where day < now() - interval '2 days'"):
        db.execute(f"truncate supervisor.{part}")
    for table, column in _IDS.items():
        db.execute(f"delete from supervisor.{table} where {column} <= %s", [size.last_id])
        db.execute(f"vacuum (analyze, truncate off) supervisor.{table}")
    # With an emptied index of that size, the view `jobs` would read the whole table for each job at a gate.
    db.execute("reindex table concurrently supervisor.step")
