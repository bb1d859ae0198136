"""Decides whether a handler can continue a job that has recorded steps, as after a rollback of the application.

Always true: a handler that has no steps never gets a job that a workflow has begun. It would repeat all of its effects.

Elsewhere: a handler whose steps differ from the recorded ones (durable/branches/replay.py).
"""

import ast
from functools import cache
from typing import Final

from supervisor.model.handler import Handler
from supervisor.model.hooks import hooks
from supervisor.model.sources import name_of, sources_of
from supervisor.model.steps import COMPENSATION_SUFFIX, HANDLER_MARK

_STEP_NAMES: Final = frozenset({"step", "step_transaction", "undo", "wait_for_first", "receive_until", "run_agent"})
_WAIT_NAMES: Final = frozenset({"sleep", "sleep_until", "wait_for", "receive", "gather"})


def can_continue(handler: Handler[...], origin: str) -> bool:
    """Return whether *handler* may run a job whose first step has this *origin*, which is empty for release 0.2.0."""
    if handler.is_workflow or handler.steps or handler.kind.endswith(COMPENSATION_SUFFIX):
        return True
    if handler.steps is False or not (handler.expects_steps or hooks().around):  # middleware can pass on its Job
        return False
    code = origin.split(" ")[2] if origin else ""
    # Release 0.10 did not mark the steps of a handler with `replay="strict"`.
    return not code.startswith("s") or HANDLER_MARK in code or _has_steps(handler)


@cache
def _has_steps(handler: Handler[...]) -> bool:
    """Whether the source of *handler*, or of the application's functions that it refers to, has a step or a wait."""
    nodes = (node for _, tree in sources_of(handler.written) for node in ast.walk(tree))
    return any(
        name_of(node) in _STEP_NAMES
        or (
            isinstance(node, ast.Attribute)
            and node.attr in _WAIT_NAMES
            and name_of(node.value) not in ("asyncio", "time")
        )
        for node in nodes
    )
