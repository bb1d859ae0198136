"""A backlog of no-op jobs, added with plain SQL."""

from typing import Final

import psycopg

from bench.tools.jobs import noop

NOTE: Final = "x" * 100
SETTINGS: Final = {"concurrency": 10}
_STEP: Final = 1_000_000  # a statement's rows are kept for its trigger until its end


def add(url: str, jobs: int) -> None:
    """Queue no-op jobs."""
    with psycopg.connect(url, autocommit=True) as conn:
        conn.execute("set synchronous_commit = off")
        for first in range(1, jobs + 1, _STEP):
            conn.execute(
                "insert into supervisor.job (kind, payload, run_at)"
                # Stay above the lane's mark from the last round, or a sweep would move each job up to it.
                " select %s, jsonb_build_object('n', n, 'note', %s::text), clock_timestamp()"
                " from generate_series(%s::int, %s::int) n",
                [noop.kind, NOTE, first, min(jobs, first + _STEP - 1)],
            )
