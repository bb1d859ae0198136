"""Detects recorded steps that survived a compensation, but turn out to depend on the compensated step.

The database infers dependencies only from branches, and always keeps gathers. But one branch may have awaited the value
from another, and a gather may have passed it to its child jobs. The retry reveals this, because the call then has
different arguments.

Always true: a step with an item is never outdated, and neither is a gather for a different item.

Elsewhere: the steps that are known to depend on it (core/features/failure_handlers/sql/compensation.sql).
"""

from collections.abc import Iterable

from supervisor.workflows.branches.tree import functions_of
from supervisor.workflows.journal.call import Call
from supervisor.workflows.journal.origin import Origin, are_same_jobs
from supervisor.workflows.queries.steps import StoredStep


def has_other_arguments(call: Call, step: StoredStep) -> bool:
    """Return whether *call* gathers different jobs than *step*, or is an itemless step with different data."""
    digest = Origin.of(step).digest
    if call.kind != step.kind or not call.is_action:
        return False
    if call.kind == "jobs":
        return not are_same_jobs(call.digest, digest)
    is_comparable = not call.waits and call.item is None and step.state == "done"
    return is_comparable and call.digest.split(".")[:2] != digest.split(".")[:2]


def may_depend_on(step: StoredStep, past: Iterable[StoredStep]) -> bool:
    """Return whether a compensated step in *past* started before *step*, and was not for a different item."""
    undone = (other for other in past if other.state == "undone")
    return any(other.place < step.place and not _are_for_other_items(other, step) for other in undone)


def is_shared(step: StoredStep, steps: Iterable[StoredStep]) -> bool:
    """Return whether another branch used the name of *step*. Different arguments may then mean another pool item."""
    branch = Origin.of(step).branch
    return any(other.name == step.name and Origin.of(other).branch != branch for other in steps)


def _are_for_other_items(*steps: StoredStep) -> bool:
    first, second = ((step.identity or {}).get("item_path") for step in steps)
    if first and second:
        return not (first.startswith(second) or second.startswith(first))
    first, second = (Origin.of(step).branch for step in steps)
    return first != second and functions_of(first) == functions_of(second)
