"""Reads a job's own `progress_timeout`. It is stored as a header, so that other jobs have no overhead.

Elsewhere: writing the header (`enqueue` and `new_job` in SQL); applying the limit (worker/services/timeouts.py).
"""

import json
from typing import Final

from supervisor.core.model.job_timeout import effective_timeout
from supervisor.core.model.options import MAX_TIMEOUT_S
lazy from supervisor.core.model.handler import Handler

PROGRESS_HEADER: Final = "supervisor-progress-timeout"


def progress_timeout_of(headers: str, handler: Handler[...] | None) -> float | None:
    """The limit of the job with these *headers* (JSON text), in seconds: its own, or else that of its handler."""
    job_timeout = json.loads(headers).get(PROGRESS_HEADER) if PROGRESS_HEADER in headers else None
    if isinstance(job_timeout, int | float) and 0 < job_timeout <= MAX_TIMEOUT_S:
        return effective_timeout(job_timeout, handler, headers, "progress_timeout")
    return None if handler is None else handler.progress_timeout
