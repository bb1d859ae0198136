"""Tells operators that a compensation waits for a call without a result.

Elsewhere: the notes that the compensation job's steps have in `last_error` (workflows/calls/lost_calls.py).
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from supervisor.core.control.family_notices import NoticeLine
from supervisor.core.control.handler_steps import call_wait_text

_WAIT_LABEL: Final = "compensation"


def shows_wait(lines: Sequence[NoticeLine]) -> bool:
    """Whether the *lines* of `workflow_lines` say that a compensation waits. Nobody needs to answer for its step."""
    return any(line.label == _WAIT_LABEL for line in lines)


def workflow_lines(job_id: int, status: str, steps: Sequence[Mapping[str, Any]]) -> Iterator[NoticeLine]:
    """What to say about a workflow, given the id, the status and the steps of its compensation job."""
    for step in steps if status == "queued" else ():
        if text := call_wait_text(step):
            yield NoticeLine(_WAIT_LABEL, f"waits for {text}", job_id)
