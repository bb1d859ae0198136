"""Headers that record a fact about one job, and so would be wrong on any other.

Applications pass on `job.headers` to the jobs that they enqueue. A new job does not store the marks among them, so that
workers of every release treat it as unmarked.

Elsewhere: what each mark does (job_timeout.py, task_signature.py, features/follow_ups/sql/failed_children.sql).
"""

import json
from collections.abc import Mapping
from typing import Any, Final

from supervisor.model.steps import RESOLVED_HEADER, STARTED_HEADER

COPIED_TIMEOUT_HEADERS: Final = {
    "timeout": "supervisor-declared-timeout",
    "progress_timeout": "supervisor-declared-progress-timeout",
}
UNFIT_CALL_HEADER: Final = "supervisor-unfit-call"
"""Marks a call that the producer's own version of the task would refuse, so that no deploy can be expected to help."""
MARKS: Final = frozenset({*COPIED_TIMEOUT_HEADERS.values(), UNFIT_CALL_HEADER, STARTED_HEADER, RESOLVED_HEADER})


class _OwnMark(str):
    """The value of a mark that is meant for the new job. A value that was read from a job never has this class."""


OWN_MARK: Final = _OwnMark("true")


def without_copied_marks(headers: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return *headers* without the marks of another job."""
    if MARKS.isdisjoint(headers):
        return headers
    return {name: value for name, value in headers.items() if name not in MARKS or type(value) is _OwnMark}


def has_mark(headers: str, mark: str) -> bool:
    """Whether the JSON text *headers* has the header *mark*. Its name may also occur in another header's value."""
    return mark in headers and mark in json.loads(headers)
