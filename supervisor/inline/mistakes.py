"""Finds the names in a workflow's `compensate` that match no step, by reading its source. Tests and `check` ask.

Always true: a name is reported only if all code that gets the `Job` could be read.
"""

import ast
from collections.abc import Iterator
from fnmatch import fnmatchcase
from functools import cache
from glob import escape
from types import FunctionType
from typing import Final

from supervisor.inline.sources import JOB_TYPES, named_by, sources_of
from supervisor.model.handler import Handler

_STEPS: Final = ("step", "step_transaction")


@cache
def unknown_compensations(handler: Handler[...]) -> str | None:
    """Say which names of *handler*'s `compensate` match none of its steps, if any."""
    sources = list(sources_of(handler.written)) if handler.compensations else []
    names = {name for function, tree in sources for name in _step_names(function, tree)}
    unknown = [one for one in handler.compensations if not any(fnmatchcase(one, name) for name in names)]
    if not (sources and unknown):
        return None
    return (
        f"`compensate` names {unknown[0]!r}, but no step or step_transaction has that name. They are called: "
        f"{', '.join(sorted(names))}. In a loop, keep the name fixed and pass `item=`"
    )


def _step_names(function: FunctionType, tree: ast.AST) -> Iterator[str]:
    """The present and former names of the steps in *tree*, as patterns in which `*` is what cannot be read."""
    nodes = list(ast.walk(tree))
    jobs = {"job", *(n.arg for n in nodes if isinstance(n, ast.arg) and getattr(n.annotation, "id", "") in JOB_TYPES)}
    local = {node.name for node in nodes if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)}
    for call in (node for node in nodes if isinstance(node, ast.Call)):
        method, callee, args = getattr(call.func, "attr", None), call.func, call.args
        given = {one.arg: one.value for one in call.keywords}
        if method == "spawn" and len(args) > 1:
            method, callee, args = getattr(args[1], "attr", None), args[1], args[2:]
        if method in _STEPS:
            former = given.get("formerly")
            for node in (args[0] if args else given.get("name"), *getattr(former, "elts", [former] if former else [])):
                yield _pattern(node, function)
        elif named_by(callee, function) is None and getattr(callee, "id", None) not in local:
            # What cannot be read, such as the method of an object, may have any steps if it gets the Job.
            yield from ("*" for one in (*args, *given.values()) if getattr(one, "id", None) in jobs)


def _pattern(node: ast.AST | None, function: FunctionType) -> str:
    if isinstance(node, ast.JoinedStr):
        return "".join(_pattern(part, function) for part in node.values)
    text = node.value if isinstance(node, ast.Constant) else node and named_by(node, function)
    return escape(text) if isinstance(text, str) else "*"
