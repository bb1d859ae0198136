"""Finds out how a new due time affects a workflow that waits for a signal, a message or child jobs."""

from datetime import datetime
from typing import Any, Final

from supervisor.core.db.connections.dashboard_pool import Conn
from supervisor.core.db.queries import operator as operator_sql

_MAX_STEPS: Final = 100  # steps that have not ended come first


def can_be_held_up(conn: Conn, schema: str, job_id: int) -> bool:
    """Whether the job is in a wait that could end before a later due time."""
    return bool(_waits(conn, schema, job_id))


def postponed_to(conn: Conn, schema: str, job_id: int) -> datetime | None:
    """The time before which the end of its wait does not resume the job, if an operator has set one."""
    return next((step["postponed_to"] for step in _waits(conn, schema, job_id) if step["postponed_to"]), None)


def _waits(conn: Conn, schema: str, job_id: int) -> list[dict[str, Any]]:
    steps = operator_sql.job_steps(conn, schema, job_id, limit=_MAX_STEPS, chars=0)
    return [step for step in steps if step["state"] in ("waiting", "woken") and step["kind"] != "sleep"]
