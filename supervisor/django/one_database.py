"""A block of `job_atomic` writes only to the database of its job, and a task that it enqueues is such a write."""

from contextvars import ContextVar
from typing import Final

from django.db import connections

from supervisor.core.model.job import Job
from supervisor.errors import NotExactlyOnce

current_atomic_block: Final[ContextVar[tuple[Job, str] | None]] = ContextVar("job_atomic", default=None)
"""The job and the alias of the block around the caller."""


def check_task_database(other_alias: str) -> None:
    """Raise NotExactlyOnce if the caller is in `job_atomic`, and that is not of the database *other_alias*."""
    if (block := current_atomic_block.get()) and block[1] != other_alias and connections[block[1]].in_atomic_block:
        raise other_database_error(*block, other_alias)


def other_database_error(job: Job, alias: str, other_alias: str) -> NotExactlyOnce:
    """The error for a write to *other_alias* in a block of *alias*."""
    return NotExactlyOnce(
        job.id,
        f"job_atomic would write to the database {other_alias!r}, which cannot commit together with the job in "
        f"{alias!r}",
        "Keep the queue in the database of these models, or write them outside of job_atomic, idempotently",
    )
