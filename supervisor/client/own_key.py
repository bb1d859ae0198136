"""Warns if a job's enqueue is skipped because that same job holds the unique key, which ends a chain of jobs.

Always true: this is called only after an enqueue has created no job, and sends no statement.
"""

import sys
from collections.abc import Iterable
from contextvars import ContextVar
from typing import Any, Final

from supervisor.runtime.advice import warn

drained_run: Final[ContextVar[Any]] = ContextVar("drained_run", default=None)
"""The run that `drain` performs in this context. A worker's run is known as the owner of its log lines."""


def warn_of_own_key(answers: Iterable[tuple[int, bool]]) -> None:
    """Warn, once for each kind, if one of *answers* (job id, created) names the job that is running in this context."""
    log = sys.modules.get("supervisor.runtime.log")  # producers do not import it
    run = drained_run.get() or (log and log.owner())
    if run is None:
        return
    holders = {job_id for job_id, created in answers if not created}
    for member in run.batch_runs or (run,):
        if member.job.id in holders:
            warn(
                f"a job of {member.job.kind!r} enqueued a job with its own unique_key, so that enqueue was skipped. "
                "To run the same job again, raise Snooze(after=...). To enqueue a new job, give it another key, or "
                'enqueue both with unique_states=["queued"]'
            )
