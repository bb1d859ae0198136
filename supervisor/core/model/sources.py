"""Reads the source of a handler, and of the application's functions that it names. No code of theirs is run."""

import ast
import inspect
import os
import sysconfig
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from enum import Enum, EnumType
from functools import cache, lru_cache
from pathlib import Path
from tokenize import TokenError
from types import FunctionType, MemberDescriptorType, ModuleType
from typing import Any, Final, cast

from supervisor.core.model.steps import RECORDING_METHODS

JOB_TYPES: Final = ("Job", "AsyncJob", "SyncJob")
_LIBRARIES: Final = (
    *{sysconfig.get_path(name) + os.sep for name in ("stdlib", "platstdlib", "purelib", "platlib")},
    str(Path(__file__).parents[2]) + os.sep,
    "<frozen",
)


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
        if type(candidate) is not FunctionType or candidate in visited or _is_library(candidate.__globals__, package):
            continue
        visited.add(candidate)
        try:
            lines, first_line = inspect.getsourcelines(candidate)
            indented = lines[0][0].isspace()
            tree = ast.increment_lineno(ast.parse("if True:\n" * indented + "".join(lines)), first_line - 1 - indented)
        except OSError, SyntaxError, TokenError:  # its file is missing or has changed, or it is a lambda
            continue
        yield candidate, tree
        pending += [resolve_global(node, candidate) for node in ast.walk(tree)]


def _is_library(module: Mapping[str, Any], package: str) -> bool:
    """Whether the module with these globals is installed code, and not of the application's *package*."""
    return str(module.get("__name__")).partition(".")[0] != package and _is_installed(module.get("__file__", ""))


@lru_cache(4096)
def _is_installed(path: str | None) -> bool:
    return path is None or path.startswith(_LIBRARIES) or "-packages" + os.sep in path


@cache
def fixed_step_names(workflow: Callable[..., Any]) -> frozenset[str]:
    """The literals, constants and enum members that *workflow* and its helpers pass to `step` or `step_transaction`."""
    names = (
        constant_value(name, function, tree)
        for function, tree in sources_of(workflow)
        for call in ast.walk(tree)
        if isinstance(call, ast.Call) and name_of(call.func) in ("step", "step_transaction")
        for name in name_arguments(call)
    )
    return frozenset(name for name in names if isinstance(name, str))


@cache
def may_call_steps(handler: Callable[..., Any], job_parameter: str | None) -> bool:
    """Whether *handler* or its helpers record a step on a `Job`, or pass one to code whose source is unknown."""
    nodes = [(function, node) for function, tree in sources_of(handler) for node in ast.walk(tree)]
    jobs = {"job", job_parameter}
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


def name_arguments(call: ast.Call) -> list[ast.expr]:
    """The arguments of *call* that may be a step's name: the first positional one, and `name=`."""
    return [*call.args[:1], *(keyword.value for keyword in call.keywords if keyword.arg == "name")]


def constant_value(node: ast.expr, function: FunctionType, tree: ast.AST | None) -> object:
    """The value of *node* if it is known without running *function*, or else None. *tree* has its local variables."""
    if isinstance(node, ast.Constant):
        return node.value
    if isinstance(node, ast.Attribute):
        owner = constant_value(node.value, function, tree)
        if issubclass(type(owner), EnumType):  # `isinstance` would load a lazy object
            return cast(type[Enum], owner).__members__.get(node.attr)
        member = inspect.getattr_static(owner, node.attr, None)
        is_enum_field = issubclass(type(owner), Enum) and node.attr in ("name", "value")
        is_field = type(member) is MemberDescriptorType or (
            issubclass(type(owner), tuple) and node.attr in getattr(owner, "_fields", ())
        )
        return getattr(owner, node.attr, None) if is_enum_field or is_field else member
    if not isinstance(node, ast.Name):
        return None
    if node.id in (outer_names := function.__code__.co_freevars):
        with suppress(ValueError):  # it has no value yet
            return (function.__closure__ or ())[outer_names.index(node.id)].cell_contents
    if tree is not None and (value := _only_assignment(node.id, tree)) is not None:
        return constant_value(value, function, None)
    return resolve_global(node, function)


def _only_assignment(name: str, tree: ast.AST) -> ast.expr | None:
    """The value of a local variable that is assigned exactly once."""
    nodes = list(ast.walk(tree))
    stores = [node for node in nodes if isinstance(node, ast.Name) and node.id == name and type(node.ctx) is ast.Store]
    for node in nodes:
        if isinstance(node, ast.Assign | ast.AnnAssign) and stores == (
            node.targets if isinstance(node, ast.Assign) else [node.target]
        ):
            return node.value
    return None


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
