"""Finds steps in tasks, threads and timeouts that `job` did not start, by reading a handler's source.

Always true: this only advises. A run refuses such a call itself, when it comes to it.
"""

import ast
from collections.abc import Callable, Iterable, Iterator
from functools import cache, partial
from typing import Final

from supervisor.core.model.django_task import DjangoTask
from supervisor.core.model.handler import Handler
from supervisor.core.model.sources import JOB_TYPES, name_of, sources_of
from supervisor.core.model.steps import RECORDING_METHODS

_BRANCHING_FUNCTIONS: Final = {
    *("gather", "create_task", "ensure_future", "as_completed", "shield", "start_soon", "to_thread", "run_sync"),
    *("run_in_executor", "sync_to_async", "async_to_sync", "Thread", "submit", "map"),
}
_USE_JOB_TIMEOUT: Final = "puts a timeout on steps or waits: write job.timeout"
_TIMEOUT_FUNCTIONS: Final = {"timeout", "timeout_at", "wait_for", "fail_after", "move_on_after"}


def why_not_strict(handler: Handler[...] | DjangoTask[...]) -> list[str]:
    """Return the lines of *handler* that cannot be replayed, each with its file, line number and remedy.

    The list is empty if no problem is found. This function inspects the source of the handler, and of the functions and
    classes in your application that the handler refers to. It does not run any of that code.
    """
    if isinstance(handler, DjangoTask):
        handler = handler._as_handler()
    return list(_why_not_strict(handler))


@cache
def _why_not_strict(handler: Handler[...]) -> list[str]:
    return [
        *_lines(handler, _is_step, partial(_findings, is_workflow=handler.is_workflow)),
        *_lines(handler, lambda method, _: method in RECORDING_METHODS, _timeout_blocks),
        *_lines(handler, _is_key_with_fixed_name, _shared_keys),
    ]


@cache
def keys_in_threads(handler: Handler[...]) -> list[str]:
    """Return the lines at which *handler* starts a task or thread that calls `job.step_key(name)` without an item."""
    return _lines(handler, _is_key_with_name, _own_keys)


def _lines(
    handler: Handler[...],
    counts: Callable[[str, ast.Call | None], bool],
    find: Callable[[ast.AST, _StepFinder], Iterable[tuple[int, str]]],
) -> list[str]:
    sources = list(sources_of(handler.written)) if handler.expects_steps else []
    steps = _StepFinder([node for _, tree in sources for node in ast.walk(tree)], counts)
    findings = {
        (function.__code__.co_filename, line, advice)
        for function, tree in sources
        for line, advice in find(tree, steps)
    }
    return [f"{path}:{line}: {advice}" for path, line, advice in sorted(findings)]


def _is_step(method: str, call: ast.Call | None) -> bool:
    """Whether only a branch may use this *method* of a job. *call* is None if the method is passed on."""
    if method in ("uuid", "random"):
        return call is None or not _has_item(call)
    return method in RECORDING_METHODS


def _is_key_with_name(method: str, call: ast.Call | None) -> bool:
    return method == "step_key" and (call is None or (bool(call.args or call.keywords) and not _has_item(call)))


def _is_key_with_fixed_name(method: str, call: ast.Call | None) -> bool:
    return (
        _is_key_with_name(method, call) and call is not None and isinstance(next(iter(call.args), None), ast.Constant)
    )


def _has_item(call: ast.Call) -> bool:
    return any(keyword.arg in ("item", None) for keyword in call.keywords)


class _StepFinder:
    """Which names among *nodes* are jobs, and which lead to a use of a job's method that *counts*."""

    def __init__(self, nodes: list[ast.AST], counts: Callable[[str, ast.Call | None], bool]) -> None:
        self._counts = counts
        self._calls = {node.func: node for node in nodes if isinstance(node, ast.Call)}
        functions = (node for node in nodes if isinstance(node, ast.AsyncFunctionDef))
        self._async_code = {node for function in functions for node in ast.walk(function)}
        self._job_names = {"job", "_job"} | {
            node.arg for node in nodes if isinstance(node, ast.arg) and name_of(node.annotation) in JOB_TYPES
        }
        self._names: set[str] = set()
        while new_names := {name for node in nodes for name in self._names_defined_by(node)} - self._names - {""}:
            self._names |= new_names

    def _names_defined_by(self, node: ast.AST) -> list[str]:
        """The function with steps that *node* defines, or the variable in which it keeps one that has not run."""
        match node:
            case ast.FunctionDef() | ast.AsyncFunctionDef() if self.has_steps_in(node.body):
                return [node.name]
            case ast.Assign([target], value) | ast.Call(ast.Attribute(target, "append"), [value]):
                has_run = any(isinstance(child, ast.Await) for child in ast.walk(value))
                is_awaitable_in_list = isinstance(node, ast.Call) and node in self._async_code
                is_value = isinstance(value, ast.Call) and not is_awaitable_in_list
                return [name_of(target)] if self.has_steps_in([value]) and not has_run and not is_value else []
        return []

    def is_job_attribute(self, node: ast.AST) -> bool:
        return isinstance(node, ast.Attribute) and name_of(node.value) in self._job_names

    def is_transaction_block(self, call: ast.Call) -> bool:
        has_function = len(call.args) > 1 or any(keyword.arg == "function" for keyword in call.keywords)
        return name_of(call.func) == "step_transaction" and not has_function

    def has_steps_in(self, trees: Iterable[ast.AST]) -> bool:
        return any(self._is_use(node) for tree in trees for node in _walk_outside_steps(tree, self))

    def _is_use(self, node: ast.AST) -> bool:
        if isinstance(node, ast.Attribute) and self.is_job_attribute(node):
            return self._counts(node.attr, self._calls.get(node))
        return name_of(node) in self._names

    def starts_task_with_steps(self, call: ast.Call) -> bool:
        """Whether *call* runs a use in another task or thread. An argument such as `job.uuid()` is the caller's."""
        name = name_of(call.func)
        if name not in _BRANCHING_FUNCTIONS or self.is_job_attribute(call.func):
            return False
        if name == "map" and isinstance(call.func, ast.Name):
            return False
        return any(self._is_use(node) for part in (*call.args, *call.keywords) for node in self._passed_on(part))

    def _passed_on(self, node: ast.AST) -> Iterator[ast.AST]:
        """Yield the parts of the argument *node*, except those whose values the caller computes."""
        match node:
            case ast.Await():
                return
            case ast.Lambda():
                yield from _walk_outside_steps(node, self)
            case ast.Call(ast.Attribute(_, "uuid" | "random" | "step_key") as method) if self.is_job_attribute(method):
                return
            case _:
                yield node
                for child in _children_outside_steps(node, self):
                    yield from self._passed_on(child)


def _walk_outside_steps(node: ast.AST, steps: _StepFinder) -> Iterator[ast.AST]:
    yield node
    for child in _children_outside_steps(node, steps):
        yield from _walk_outside_steps(child, steps)


def _children_outside_steps(node: ast.AST, steps: _StepFinder) -> Iterable[ast.AST]:
    """The children of *node*, but not the function that it gives to `job.step` or `job.spawn`."""
    if isinstance(node, ast.Call) and steps.is_job_attribute(node.func) and name_of(node.func) in RECORDING_METHODS:
        return [node.func]
    return ast.iter_child_nodes(node)


def _own_keys(tree: ast.AST, keys: _StepFinder) -> Iterator[tuple[int, str]]:
    for call in ast.walk(tree):
        if isinstance(call, ast.Call) and keys.starts_task_with_steps(call):
            yield call.lineno, f"{name_of(call.func)} calls job.step_key in another task or thread"


def _shared_keys(tree: ast.AST, keys: _StepFinder) -> Iterator[tuple[int, str]]:
    for call in ast.walk(tree):
        if isinstance(call, ast.Call) and keys.starts_task_with_steps(call):
            name = name_of(call.func)
            if name == "map" or any(_is_unpacked_loop(argument) for argument in call.args):
                yield call.lineno, f"{name} takes the same job.step_key in several tasks or threads: pass item="


def _is_unpacked_loop(node: ast.AST) -> bool:
    return isinstance(node, ast.Starred) and isinstance(node.value, ast.GeneratorExp | ast.ListComp)


def _has_lambda(call: ast.Call) -> bool:
    return any(isinstance(argument, ast.Lambda) for argument in call.args[1:2])


def _findings(tree: ast.AST, steps: _StepFinder, *, is_workflow: bool) -> Iterator[tuple[int, str]]:
    for call in ast.walk(tree):
        if not isinstance(call, ast.Call):
            continue
        name = name_of(call.func)
        if steps.is_transaction_block(call):
            yield (
                call.lineno,
                "step_transaction is used as a with block: write job.step_transaction(name, function, *args)",
            )
        elif is_workflow and steps.is_job_attribute(call.func) and name.startswith("step") and _has_lambda(call):
            yield call.lineno, "a step of a workflow cannot be a lambda: write functools.partial(function, ...)"
        elif steps.is_job_attribute(call.func):
            continue
        elif steps.starts_task_with_steps(call):
            yield call.lineno, f"{name} runs steps in another task or thread: write job.spawn and job.wait_all"
        elif name in _TIMEOUT_FUNCTIONS and steps.has_steps_in(call.args):
            yield call.lineno, f"{name} {_USE_JOB_TIMEOUT}"


def _timeout_blocks(tree: ast.AST, steps: _StepFinder) -> Iterator[tuple[int, str]]:
    for block in (node for node in ast.walk(tree) if isinstance(node, ast.With | ast.AsyncWith)):
        for call in (item.context_expr for item in block.items if isinstance(item.context_expr, ast.Call)):
            is_timeout = name_of(call.func) in _TIMEOUT_FUNCTIONS and not steps.is_job_attribute(call.func)
            if is_timeout and steps.has_steps_in(block.body):
                yield call.lineno, f"{name_of(call.func)} {_USE_JOB_TIMEOUT}"
