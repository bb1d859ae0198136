"""Counts and purges the Celery tasks of a queue. Other jobs in the same queue are neither counted nor changed."""

from __future__ import annotations

import math
from functools import partial
from typing import Final

from supervisor.celery import database
from supervisor.celery.transactions import adapter_of
from supervisor.db.sending import ask_often, beside_claims

BATCH: Final = 1000
_MOST_COUNTED: Final = 100_000


def length(queue: str) -> int:
    """How many tasks are due and wait in *queue*. Only its first 100,000 jobs are read."""
    return _walk(queue, purge=False, most=_MOST_COUNTED)


def purge(queue: str) -> int:
    """Cancel the queued tasks of *queue*, and return their number. As in Celery, their states do not change."""
    # A task that stops waiting, as for its rate limit, moves to the front and can pass the first walk.
    return sum(_walk(queue, purge=True, most=math.inf) for _ in range(2))


def _walk(queue: str, *, purge: bool, most: float) -> int:
    count, read, after = 0, 0, None
    while True:
        tasks, after = _batch(queue, purge, after)
        count, read = count + tasks, read + BATCH
        if after is None or read >= most:
            return count


def _batch(queue: str, purge: bool, after: object) -> tuple[int, object]:
    """The number of tasks in the batch that follows the position *after*, and the next position."""
    statement = partial(
        ask_often, database.schema(), "celery_backlog", queue=queue, purge=purge, cursor=after, most=BATCH
    )
    [(tasks, after)] = database.repeated(lambda conn: adapter_of(conn).run(beside_claims(statement)))
    return int(tasks), after
