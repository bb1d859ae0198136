"""Decides between the timeout that is stored with a job and the one that its handler declares.

A job's own timeout overrides its handler's. But a Django task also stores its declared timeouts with each job. A header
marks such a copy, so that a deploy can still raise or remove the timeout. A deploy never shortens a stored timeout.
"""

from typing import Final

COPIED_TIMEOUT_HEADERS: Final = {
    "timeout": "supervisor-declared-timeout",
    "progress_timeout": "supervisor-declared-progress-timeout",
}


def effective_timeout(
    stored: float | None, declared: float | None, headers: str, option: str = "timeout"
) -> float | None:
    """The seconds that *option* allows a job with these *headers* (JSON text), or None if there is no limit."""
    if stored is None:
        return declared
    is_raised = declared is None or declared > stored
    return declared if is_raised and COPIED_TIMEOUT_HEADERS[option] in headers else stored
