"""Decides between the timeout that is stored with a job and the one that its handler declares.

A job's own timeout overrides its handler's. But a Django task also stores its declared timeouts with each job. A header
marks such a copy, so that a deploy can still raise or remove the timeout. A deploy never shortens a stored timeout.

Always true: the marker has no effect on other handlers, whose jobs can only have copied it (inherited.py).
"""

from supervisor.core.model.inherited import COPIED_TIMEOUT_HEADERS, has_marker
lazy from supervisor.core.model.handler import Handler


def effective_timeout(
    stored: float | None, handler: Handler[...] | None, headers: str, option: str = "timeout"
) -> float | None:
    """The seconds that *option* allows a job with these *headers* (JSON text), or None if there is no limit."""
    if handler is None:
        return stored
    declared: float | None = getattr(handler, option)
    if stored is None:
        return declared
    is_raised = handler.signature.copies_timeouts and (declared is None or declared > stored)
    return declared if is_raised and has_marker(headers, COPIED_TIMEOUT_HEADERS[option]) else stored
