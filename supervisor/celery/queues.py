"""Counts and purges the Celery tasks of a queue. Other jobs in the same queue are neither counted nor changed."""

import math
from functools import partial
from typing import Final

from supervisor.celery import database
from supervisor.celery.transactions import adapter_of
from supervisor.core.db.sending import ask_prepared, retry_on_deadlock

BATCH: Final = 1000
_MAX_COUNTED_JOBS: Final = 100_000


def length(queue: str) -> int:
    """How many tasks are due and wait in *queue*. Only its first 100,000 jobs are read."""
    return _scan_queue(queue, purge=False, max_jobs=_MAX_COUNTED_JOBS)


def purge(queue: str) -> int:
    """Cancel the queued tasks of *queue*, and return their number. As in Celery, their states do not change."""
    # A task that stops waiting, as for its rate limit, moves to the front and can pass the first walk.
    return sum(_scan_queue(queue, purge=True, max_jobs=math.inf) for _ in range(2))


def _scan_queue(queue: str, *, purge: bool, max_jobs: float) -> int:
    count = jobs_read = 0
    cursor = None
    while True:
        tasks, cursor = _batch(queue, purge, cursor)
        count += tasks
        jobs_read += BATCH
        if cursor is None or jobs_read >= max_jobs:
            return count


def _batch(queue: str, purge: bool, cursor: object) -> tuple[int, object]:
    """The number of tasks in the batch that follows the position *cursor*, and the next position."""
    statement = partial(
        ask_prepared, database.schema(), "celery_backlog", queue=queue, purge=purge, cursor=cursor, most=BATCH
    )
    [(tasks, cursor)] = database.run_with_retry(lambda conn: adapter_of(conn).run(retry_on_deadlock(statement)))
    return int(tasks), cursor
