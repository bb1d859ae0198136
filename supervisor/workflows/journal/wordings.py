"""Lets a job continue if it has passed the text of an error to a step, and releases word that error differently.

Releases 0.4.0 and 0.5.0 differ in three errors that each replay creates again: the TimeoutError of `job.timeout`,
BranchCancelled, and JobsFailed for a child job that is gone. A step records only a digest of its arguments, and not its
release. So after the handler has received one of these errors, the steps of those releases may have other arguments.

Always true: a step that this code records after such an error is marked as `worded`, and is compared as usual.

Elsewhere: errors that steps have raised (values/stored_errors.py); the texts (tests/workflows/test_error_texts.py).
"""

from collections.abc import Iterable
from typing import Final

from supervisor.errors import BranchCancelled, JobsFailed
from supervisor.workflows.journal.call import Call
from supervisor.workflows.journal.origin import Origin
from supervisor.workflows.queries.steps import StoredStep

_EXPIRED_IN_0_4: Final = "TimeoutError: the time limit has passed"


def timeout_text(seconds: float, timer: StoredStep | None) -> str:
    """Return the message of an expired `job.timeout`, as the release that recorded *timer* worded it."""
    if timer is not None and timer.last_error == _EXPIRED_IN_0_4:
        return f"the limit of job.timeout({seconds:g}) has passed"
    return f"job.timeout({seconds:g}) expired"


def message_varies_by_release(error: BaseException | None) -> bool:
    """Return whether releases differ in the message of *error*, which comes from a branch or a gather."""
    if isinstance(error, JobsFailed):
        return any(child.status == "gone" for child in error.failed)
    return isinstance(error, BranchCancelled)


def may_differ_by_error_message(call: Call, step: StoredStep, steps: Iterable[StoredStep]) -> bool:
    """Return whether a wording may be why *call* differs from *step*. It is not if *call* fits another of *steps*."""
    if "worded" in (step.identity or {}):
        return False
    others = (other for other in steps if other.name == step.name and "worded" not in (other.identity or {}))
    return not any(
        (Origin.of(other).digest, (other.identity or {}).get("bound")) == (call.digest, call.bound_args_digest)
        for other in others
    )
