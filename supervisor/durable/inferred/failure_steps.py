"""Finds in a handler's source the steps that only its `except` blocks call, such as a refund.

Once such a step is recorded, a successful retry of the failed step cannot be replayed to the end. That is different
from a step that both paths call, as in a `finally` block. Python does not tell the two blocks apart at run time.

A step does not count if it is not found in the source, or if other code might call it too. Code that is given the job,
but whose source is not found, might call any step.
"""

import ast
import glob
import inspect
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from fnmatch import fnmatchcase
from functools import cache
from itertools import pairwise
from types import FunctionType
from typing import Any, Final

from supervisor.model.sources import constant_value, name_arguments, name_of, sources_of

_METHODS: Final = ("step", "step_transaction", "gather")
_ANY_NAME: Final = "*"
_FUNCTIONS: Final = (ast.FunctionDef, ast.AsyncFunctionDef)


def is_failure_step(handler: Callable[..., Any], name: str) -> bool:
    """Return whether *handler* calls the step *name* only in `except` blocks and in their helper functions."""
    on_failure, elsewhere = _step_names(handler)
    return _matches(name, on_failure - {_ANY_NAME}) and not _matches(name, elsewhere)


def may_be_in_except_block(handler: Callable[..., Any], name: str) -> bool:
    """Return whether an `except` block of *handler*, or one of its helper functions, might call the step *name*."""
    return _matches(name, _step_names(handler)[0])


def _matches(name: str, patterns: set[str]) -> bool:
    return any(fnmatchcase(name, pattern) for pattern in patterns)


def _step_names(handler: Callable[..., Any]) -> tuple[set[str], set[str]]:
    """Return patterns for the step names that `except` blocks use, and for those that other code uses."""
    return _read_step_names(handler) if inspect.isfunction(handler) or inspect.ismethod(handler) else (set(), set())


@cache
def _read_step_names(handler: Callable[..., Any]) -> tuple[set[str], set[str]]:
    bodies: defaultdict[str, list[ast.stmt]] = defaultdict(list)
    except_blocks: list[ast.stmt] = []
    finally_blocks: list[ast.stmt] = []
    nodes: list[ast.AST] = []
    patterns: dict[ast.AST, str] = {}
    for function, tree in sources_of(handler):
        for node in ast.walk(tree):
            nodes.append(node)
            if isinstance(node, _FUNCTIONS):
                bodies[node.name] += node.body
            elif isinstance(node, ast.ExceptHandler):
                except_blocks += node.body
            elif isinstance(node, (ast.Try, ast.TryStar)):
                finally_blocks += node.finalbody
            elif isinstance(node, ast.Call):
                patterns |= _name_patterns(node, function, tree)
    patterns |= dict.fromkeys(_unnamed_steps(nodes, patterns, set(bodies)), _ANY_NAME)
    on_failure = _reachable(except_blocks, bodies)
    helpers = set(map(name_of, on_failure)) - {handler.__name__}
    elsewhere = _reachable((node for name in bodies.keys() - helpers for node in bodies[name]), bodies)
    elsewhere |= _reachable(finally_blocks, bodies, skipped=_FUNCTIONS)  # success runs their `except` blocks too
    return (
        {pattern for node, pattern in patterns.items() if node in on_failure},
        {pattern for node, pattern in patterns.items() if node in elsewhere},
    )


def _unnamed_steps(nodes: list[ast.AST], patterns: dict[ast.AST, str], functions: set[str]) -> Iterator[ast.AST]:
    """Yield the *nodes* that may run a step whose name is given elsewhere. *functions* are those with a source."""
    methods = [node for node in nodes if isinstance(node, ast.Attribute) and node.attr in _METHODS]
    jobs = {name_of(method.value) for method in methods if patterns.get(method, _ANY_NAME) != _ANY_NAME} - {""}
    for method in methods:
        if method not in patterns and name_of(method.value) in jobs:  # such as `run = job.step`
            yield method
    for call in nodes:
        if isinstance(call, ast.Call) and call.func not in patterns:
            arguments = {name_of(one) for one in (*call.args, *(keyword.value for keyword in call.keywords))}
            if arguments & jobs and functions.isdisjoint({name_of(call.func), *arguments}):  # such as `mail.send(job)`
                yield call


def _reachable(
    start: Iterable[ast.AST],
    bodies: dict[str, list[ast.stmt]],
    skipped: tuple[type[ast.AST], ...] = (*_FUNCTIONS, ast.ExceptHandler),
) -> set[ast.AST]:
    """Return the nodes of *start* and of the functions that they name, without the *skipped* kinds of block."""
    pending, found = list(start), set[ast.AST]()
    while pending:
        if (node := pending.pop()) not in found and not isinstance(node, skipped):
            found.add(node)
            pending += [*ast.iter_child_nodes(node), *bodies.get(name_of(node), ())]
    return found


def _name_patterns(call: ast.Call, function: FunctionType, tree: ast.AST) -> dict[ast.AST, str]:
    """Return the step method that *call* runs or passes on, with an `fnmatch` pattern for the name. Empty if none."""
    if name_of(call.func) in _METHODS:
        named = [(call.func, name) for name in name_arguments(call)]
    else:  # such as `pool.submit(job.step, "ship", ship)`
        named = [
            pair for pair in pairwise(call.args) if isinstance(pair[0], ast.Attribute) and pair[0].attr in _METHODS
        ]
    if not named:
        return {}
    method, name = named[0]
    parts = name.values if isinstance(name, ast.JoinedStr) else [name]
    texts = (constant_value(part, function, tree) for part in parts)
    pattern = "".join(glob.escape(text) if isinstance(text, str) else "*" for text in texts)
    if pattern.strip("*"):
        return {method: pattern}
    return {} if name_of(call.func) == "gather" else {method: _ANY_NAME}  # `asyncio.gather` has no name
