"""Finds in a handler's source the steps that only its `except` blocks call, such as a refund.

Once such a step is recorded, a successful retry of the failed step cannot be replayed to the end. That is different
from a step that both paths call, as in a `finally` block. Python does not tell the two blocks apart at run time.

Always true: a step that is not found in the source does not count.
"""

import ast
import glob
import inspect
from collections import defaultdict
from collections.abc import Callable, Iterable
from fnmatch import fnmatchcase
from functools import cache
from types import FunctionType
from typing import Any, Final

from supervisor.model.sources import constant_value, name_arguments, name_of, sources_of

_METHODS: Final = ("step", "step_transaction", "gather")
_FUNCTIONS: Final = (ast.FunctionDef, ast.AsyncFunctionDef)


def is_failure_step(handler: Callable[..., Any], name: str) -> bool:
    """Return whether *handler* calls the step *name* only in `except` blocks and in their helper functions."""
    if not (inspect.isfunction(handler) or inspect.ismethod(handler)):
        return False
    on_failure, elsewhere = _step_names(handler)
    if any(fnmatchcase(name, pattern) for pattern in elsewhere):
        return False
    return any(fnmatchcase(name, pattern) for pattern in on_failure)


@cache
def _step_names(handler: Callable[..., Any]) -> tuple[set[str], set[str]]:
    """Return patterns for the step names that `except` blocks use, and for those that other code uses."""
    bodies: defaultdict[str, list[ast.stmt]] = defaultdict(list)
    except_blocks: list[ast.stmt] = []
    patterns: dict[ast.AST, str] = {}
    for function, tree in sources_of(handler):
        for node in ast.walk(tree):
            if isinstance(node, _FUNCTIONS):
                bodies[node.name] += node.body
            elif isinstance(node, ast.ExceptHandler):
                except_blocks += node.body
            elif isinstance(node, ast.Call) and (pattern := _name_pattern(node, function, tree)):
                patterns[node] = pattern
    on_failure = _reachable(except_blocks, bodies)
    helpers = set(map(name_of, on_failure)) - {handler.__name__}
    elsewhere = _reachable((node for name in bodies.keys() - helpers for node in bodies[name]), bodies)
    return (
        {pattern for node, pattern in patterns.items() if node in on_failure},
        {pattern for node, pattern in patterns.items() if node in elsewhere},
    )


def _reachable(start: Iterable[ast.AST], bodies: dict[str, list[ast.stmt]]) -> set[ast.AST]:
    """Return the nodes of *start* and of the functions that they name, without their own `except` blocks."""
    pending, found = list(start), set[ast.AST]()
    while pending:
        if (node := pending.pop()) not in found and not isinstance(node, (*_FUNCTIONS, ast.ExceptHandler)):
            found.add(node)
            pending += [*ast.iter_child_nodes(node), *bodies.get(name_of(node), ())]
    return found


def _name_pattern(call: ast.Call, function: FunctionType, tree: ast.AST) -> str | None:
    """Return an `fnmatch` pattern for the name of the step *call*. None if it is no step, or its name is unknown."""
    names = name_arguments(call)
    if name_of(call.func) not in _METHODS or not names:
        return None
    parts = names[0].values if isinstance(names[0], ast.JoinedStr) else names[:1]
    texts = (constant_value(part, function, tree) for part in parts)
    pattern = "".join(glob.escape(text) if isinstance(text, str) else "*" for text in texts)
    return pattern if pattern.strip("*") else None
