"""Reads the cause of a job, and the causes of its nearest descendants.

Elsewhere: the words for them (core/control/lineage.py).
"""

from collections.abc import Sequence
from datetime import datetime
from typing import Any, NamedTuple

from psycopg import Connection

from supervisor.core.db.arrays import numbers
from supervisor.core.db.fetch import rows_sync


class CauseRow(NamedTuple):
    """A row of the table `cause`. Migration 0061 describes the fields."""

    job_id: int
    type: str
    parent: int | None
    name: str | None
    number: int | None
    tick: datetime | None


def cause_of(conn: Connection[Any], schema: str, job_id: int) -> CauseRow | None:
    """Why the job exists. None if an application has enqueued it."""
    return next(map(CauseRow._make, rows_sync(conn, schema, "job_cause", id=job_id)), None)


def caused_by(conn: Connection[Any], schema: str, ids: Sequence[int], most: int) -> list[CauseRow]:
    """Up to *most* jobs that the jobs *ids* have caused directly."""
    return [*map(CauseRow._make, rows_sync(conn, schema, "caused_jobs", ids=numbers(ids), most=most))]
