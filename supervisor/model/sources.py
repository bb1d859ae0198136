"""Reads the source of a handler, and of the application's functions that it names. No code of theirs is run."""

import ast
import inspect
from collections.abc import Callable, Iterator
from functools import cache
from types import FunctionType, ModuleType
from typing import Any, Final

from supervisor.runtime.libraries import is_library
from supervisor.runtime.syntax_trees import parse

JOB_TYPES: Final = ("Job", "AsyncJob", "SyncJob")


def sources_of(function: Callable[..., Any]) -> Iterator[tuple[FunctionType, ast.AST]]:
    """Each of these functions with its tree, whose lines are those of its file."""
    package = str(getattr(function, "__module__", "")).partition(".")[0]
    pending: list[Any] = [getattr(function, "__func__", function)]
    visited = set()
    while pending:
        candidate = pending.pop()
        if issubclass(type(candidate), type) and candidate not in visited:
            visited.add(candidate)
            pending += vars(candidate).values()
        candidate = inspect.unwrap(candidate) if type(candidate) is FunctionType else None
        if type(candidate) is not FunctionType or candidate in visited or is_library(candidate.__globals__, package):
            continue
        visited.add(candidate)
        try:
            lines, first_line = inspect.getsourcelines(candidate)
            indented = lines[0][0].isspace()
            tree = ast.increment_lineno(parse("if True:\n" * indented + "".join(lines)), first_line - 1 - indented)
        except (OSError, SyntaxError):  # it has no file, or is a lambda in the middle of a statement
            continue
        yield candidate, tree
        pending += [resolve_global(node, candidate) for node in ast.walk(tree)]


@cache
def fixed_step_names(workflow: Callable[..., Any]) -> frozenset[str]:
    """The literals and global constants that *workflow* and its helpers pass to `step` or `step_transaction`."""
    names = (
        name.value if isinstance(name, ast.Constant) else resolve_global(name, function)
        for function, tree in sources_of(workflow)
        for call in ast.walk(tree)
        if isinstance(call, ast.Call) and name_of(call.func) in ("step", "step_transaction")
        for name in call.args[:1]
    )
    return frozenset(name for name in names if isinstance(name, str))


def resolve_global(node: ast.AST, function: FunctionType) -> object:
    """The global of *function*, or the member of a module, that *node* names. None if it names neither."""
    if isinstance(node, ast.Attribute) and type(module := resolve_global(node.value, function)) is ModuleType:
        return vars(module).get(node.attr)
    return function.__globals__.get(node.id) if isinstance(node, ast.Name) else None


def name_of(node: ast.AST | None) -> str:
    """The name of a variable or an attribute. Empty for any other *node*."""
    if isinstance(node, ast.Name):
        return node.id
    return node.attr if isinstance(node, ast.Attribute) else ""
