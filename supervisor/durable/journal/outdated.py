"""Stored steps that an undo has left in place, and that turn out to depend on the undone one.

The database knows which steps have followed from an undone one only by their branches, and it spares gathers. But a
branch may have awaited the value from another one, and a gather may have it in its jobs. That shows in the retry: the
call gets other arguments.

Always true: a step that names its item, and a gather for another item, is never outdated.

Elsewhere: the steps that are known to have followed (db/schema/functions/062_follow_ups_undo.sql).
"""

from collections.abc import Iterable

from supervisor.db.queries.steps import StoredStep
from supervisor.durable.branches.tree import functions_of
from supervisor.durable.journal.call import Call
from supervisor.durable.journal.origin import Origin, are_same_jobs


def has_other_arguments(call: Call, step: StoredStep) -> bool:
    """Whether *call* is a gather of other jobs than *step*, or a step without an item that gets other data."""
    digest = Origin.of(step).digest
    if call.kind != step.kind or not call.is_action:
        return False
    if call.kind == "jobs":
        return not are_same_jobs(call.digest, digest)
    is_judged = not (call.waits or call.in_series) and call.item is None and step.state == "done"
    return is_judged and call.digest.split(".")[:2] != digest.split(".")[:2]


def may_depend_on(step: StoredStep, past: Iterable[StoredStep]) -> bool:
    """Whether an undone one of the *past* steps began before *step*, and was not for another item."""
    undone = (one for one in past if one.state == "undone")
    return any(one.place < step.place and not _are_for_other_items(one, step) for one in undone)


def is_shared(step: StoredStep, steps: Iterable[StoredStep]) -> bool:
    """Whether another branch has used the name of *step*. Other arguments may then mean another item of a pool."""
    branch = Origin.of(step).branch
    return any(one.name == step.name and Origin.of(one).branch != branch for one in steps)


def _are_for_other_items(*steps: StoredStep) -> bool:
    one, other = ((step.identity or {}).get("item_path") for step in steps)
    if one and other:
        return not (one.startswith(other) or other.startswith(one))
    one, other = (Origin.of(step).branch for step in steps)
    return one != other and functions_of(one) == functions_of(other)
