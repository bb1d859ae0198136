"""Tells operators that a compensation waits for a call without a result, or has not waited for one.

Elsewhere: the notes that the compensation job's steps have in `last_error` (durable/calls/lost_calls.py).
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from supervisor.control.family_notices import MAX_LISTED, NoticeLine
from supervisor.control.handler_steps import call_wait_text
from supervisor.model.steps import EARLY_COMPENSATION_PREFIX

_WAIT_LABEL: Final = "compensation"


def shows_wait(lines: Sequence[NoticeLine]) -> bool:
    """Whether the *lines* of `workflow_lines` say that a compensation waits. Nobody needs to answer for its step."""
    return any(line.label == _WAIT_LABEL for line in lines)


def early_lines(job_id: int, steps: Sequence[Mapping[str, Any]]) -> Iterator[NoticeLine]:
    """The warnings in the *steps* of the compensation job *job_id*."""
    notes = [note for step in steps if (note := step["last_error"] or "").startswith(EARLY_COMPENSATION_PREFIX)]
    for note in notes[:MAX_LISTED]:
        yield NoticeLine("warning", note.removeprefix(EARLY_COMPENSATION_PREFIX).strip(), job_id)
    if omitted := len(notes[MAX_LISTED:]):
        yield NoticeLine("warning", f"{omitted:,} more", None)


def workflow_lines(job_id: int, status: str, steps: Sequence[Mapping[str, Any]]) -> Iterator[NoticeLine]:
    """What to say about a workflow, given the id, the status and the steps of its compensation job."""
    for step in steps if status == "queued" else ():
        if text := call_wait_text(step):
            yield NoticeLine(_WAIT_LABEL, f"waits for {text}", job_id)
    yield from early_lines(job_id, steps)
