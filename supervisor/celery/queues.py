"""Counts and purges the Celery tasks of a queue. Other jobs in the same queue are neither counted nor changed."""

from __future__ import annotations

import math
from typing import Final

from supervisor.celery import store

BATCH: Final = 1000
_MOST_COUNTED: Final = 100_000


def length(queue: str) -> int:
    """How many tasks are due and wait in *queue*. Only its first 100,000 jobs are read."""
    return _walk(queue, purge=False, most=_MOST_COUNTED)


def purge(queue: str) -> int:
    """Cancel the queued tasks of *queue*, and return their number. As in Celery, their states do not change."""
    return _walk(queue, purge=True, most=math.inf)


def _walk(queue: str, *, purge: bool, most: float) -> int:
    count, read, after = 0, 0, None
    while True:
        [(tasks, after)] = store.ask("celery_backlog", queue=queue, purge=purge, cursor=after, most=BATCH)
        count, read = count + int(tasks), read + BATCH
        if after is None or read >= most:
            return count
