"""Decides whether a handler can continue a job that has recorded steps, as after a rollback of the application.

Always true: a handler that has no steps never gets a job that a workflow has begun. It would repeat all of its effects.

Elsewhere: a handler whose steps differ from the recorded ones (durable/branches/replay.py).
"""

import ast
from functools import cache
from types import FunctionType

from supervisor.model.handler import Handler
from supervisor.model.hooks import hooks
from supervisor.model.sources import JOB_TYPES, name_of, resolve_global, sources_of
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
    """Whether *handler* or its helpers record a step on a `Job`, or pass one to code whose source is unknown."""
    nodes = [(function, node) for function, tree in sources_of(handler.written) for node in ast.walk(tree)]
    jobs = {"job", handler.signature.job_parameter}
    jobs |= {node.arg for _, node in nodes if isinstance(node, ast.arg) and name_of(node.annotation) in JOB_TYPES}
    for function, node in nodes:
        if isinstance(node, ast.Attribute) and node.attr in RECORDING_METHODS and name_of(node.value) in jobs:
            return True
        if isinstance(node, ast.Call) and any(name_of(value) in jobs for value in _arguments(node)):
            callee = resolve_global(node.func, function)
            if type(callee) is not FunctionType or name_of(node.func) == "run_agent":
                return True
    return not nodes


def _arguments(call: ast.Call) -> list[ast.expr]:
    return [*call.args, *(keyword.value for keyword in call.keywords)]
