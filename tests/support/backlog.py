"""Backlogs and their history, made without waiting."""

import asyncio
from collections.abc import Mapping
from typing import Any
from unittest.mock import AsyncMock

import psycopg

from supervisor.core.db.queries import backlog as backlog_sql
from supervisor.core.db.queries.depths import Depth
from tests.support.database import Database


def add_due(db: Database, queue: str, count: int, *, kind: str = "k", waited_s: float = 0) -> None:
    """Add *count* jobs that have been due for *waited_s* seconds."""
    db.execute(
        "insert into supervisor.job (kind, queue, payload, run_at)"
        " select %s, %s, jsonb_build_object('n', n), now() - make_interval(secs => %s) from generate_series(1, %s) n",
        [kind, queue, waited_s, count],
    )


def record(conn: psycopg.Connection[Any], history: Mapping[float, Mapping[str, int]]) -> None:
    """Record the backlogs of some queues as a supervisor does, by how many seconds ago they were counted."""
    sender = AsyncMock(**{"execute.side_effect": conn.execute})
    for age_s, sizes in history.items():
        asyncio.run(backlog_sql.record(sender, "supervisor", [Depth(*one) for one in sizes.items()], age_s))
