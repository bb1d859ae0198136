"""Chaos on an aged database. Its jobs must all be as they were; then they are taken out for the checker."""

from bench.tools.ageing import Size
from tests.support.database import Database

_IDS = {"job": "id", "dead_letter": "id", "history": "id", "gated": "job_id", "step": "job_id", "job_after": "child"}


def take_out(db: Database, size: Size) -> None:
    [found] = db.rows(
        "select count(*), count(*) filter (where status = 'queued' and claims = 0) from supervisor.jobs where id <= %s",
        [size.last_id],
    )
    assert found == (size.last_id, size.waiting), f"of the aged jobs, {found[0]} are left and {found[1]} still wait"
    for table, column in _IDS.items():
        db.execute(f"delete from supervisor.{table} where {column} <= %s", [size.last_id])
        db.execute(f"vacuum (analyze, truncate off) supervisor.{table}")
