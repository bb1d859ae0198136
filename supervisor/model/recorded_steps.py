"""Decides whether a handler can continue a job that has recorded steps, as after a rollback of the application.

Always true: a handler that has no steps never gets a job that a workflow has begun. It would repeat all of its effects.

Elsewhere: a handler whose steps differ from the recorded ones (durable/branches/replay.py).
"""

import ast
from functools import cache
from itertools import islice

from supervisor.model.handler import Handler
from supervisor.model.hooks import hooks
from supervisor.model.sources import name_of, sources_of
from supervisor.model.steps import COMPENSATION_SUFFIX, HANDLER_MARK, RECORDING_METHODS, WORKFLOW_MARK


def can_continue(handler: Handler[...], origin: str) -> bool:
    """Return whether *handler* may run a job whose first step has this *origin*, which is empty for release 0.2.0."""
    if handler.is_workflow or handler.steps or handler.kind.endswith(COMPENSATION_SUFFIX):
        return True
    code = origin.split(" ")[2] if origin else ""
    if code.startswith("s") and WORKFLOW_MARK in code:
        return False
    if code.startswith("s") and HANDLER_MARK not in code:  # a workflow or a strict handler, before 0.11
        return handler.expects_steps and _may_call_steps(handler)
    return handler.expects_steps or bool(hooks().around)  # middleware has a Job too


@cache
def _may_call_steps(handler: Handler[...]) -> bool:
    """Whether *handler* records a step on its `Job`, or passes that on. True if its source does not tell."""
    nodes = [node for _, tree in islice(sources_of(handler.written), 1) for node in ast.walk(tree)]
    parameter = handler.signature.job_parameter
    if not any(isinstance(node, ast.arg) and node.arg == parameter for node in nodes):
        return True
    attributes = (node for node in nodes if isinstance(node, ast.Attribute))
    other_uses = {node.value for node in attributes if node.attr not in RECORDING_METHODS}
    return any(name_of(node) == parameter and node not in other_uses for node in nodes)
