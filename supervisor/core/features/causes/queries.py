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


def causes_of(conn: Connection[Any], schema: str, ids: Sequence[int]) -> list[CauseRow]:
    """Why the jobs exist. A job that an application has enqueued has no row."""
    return [*map(CauseRow._make, rows_sync(conn, schema, "job_causes", ids=numbers(ids)))]


def caused_by(conn: Connection[Any], schema: str, ids: Sequence[int], children: int, others: int) -> list[CauseRow]:
    """Up to *children* child jobs of the jobs *ids*, and up to *others* other jobs that they have caused directly."""
    rows = rows_sync(conn, schema, "caused_jobs", ids=numbers(ids), children=children, most=others)
    return [*map(CauseRow._make, rows)]
