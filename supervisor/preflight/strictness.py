"""Finds steps in tasks, threads and timeouts that `job` did not start, by reading a handler's source.

Always true: this only advises. A run refuses such a call itself, when it comes to it.
"""

import ast
from collections.abc import Iterable, Iterator
from typing import Final

from supervisor.model.django_task import DjangoTask
from supervisor.model.handler import Handler
from supervisor.model.sources import JOB_TYPES, name_of, sources_of

_JOB_METHODS: Final = {
    *("step", "step_transaction", "undo", "sleep", "sleep_until", "wait_for", "wait_for_first", "receive"),
    *("receive_until", "gather", "spawn", "wait_all", "wait_first", "now", "uuid", "random"),
}
_BRANCHING_FUNCTIONS: Final = {
    *("gather", "create_task", "ensure_future", "as_completed", "shield", "start_soon", "to_thread", "run_sync"),
    *("run_in_executor", "sync_to_async", "async_to_sync", "Thread", "submit", "map"),
}
_TIMEOUT_FUNCTIONS: Final = {"timeout", "timeout_at", "wait_for", "fail_after", "move_on_after"}


def why_not_strict(handler: Handler[...] | DjangoTask[...]) -> list[str]:
    """Return the lines of *handler* that cannot be replayed, each with its file, line number and remedy.

    The list is empty if no problem is found. This function inspects the source of the handler, and of the functions and
    classes in your application that the handler refers to. It does not run any of that code.
    """
    if isinstance(handler, DjangoTask):
        handler = handler._as_handler()
    if not handler.expects_steps:
        return []
    sources = list(sources_of(handler.written))
    steps = _StepFinder([node for _, tree in sources for node in ast.walk(tree)])
    findings = {
        (function.__code__.co_filename, line, advice)
        for function, tree in sources
        for line, advice in _findings(tree, steps, handler.is_workflow)
    }
    return [f"{path}:{line}: {advice}" for path, line, advice in sorted(findings)]


class _StepFinder:
    """Which names among *nodes* are jobs, and which lead to a call of one."""

    def __init__(self, nodes: list[ast.AST]) -> None:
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
                is_value = isinstance(node, ast.Assign) and isinstance(value, ast.Call)
                return [name_of(target)] if self.has_steps_in([value]) and not has_run and not is_value else []
        return []

    def is_job_attribute(self, node: ast.AST) -> bool:
        return isinstance(node, ast.Attribute) and name_of(node.value) in self._job_names

    def is_transaction_block(self, call: ast.Call) -> bool:
        has_function = len(call.args) > 1 or any(keyword.arg == "function" for keyword in call.keywords)
        return name_of(call.func) == "step_transaction" and not has_function

    def has_steps_in(self, trees: Iterable[ast.AST]) -> bool:
        nodes = (node for tree in trees for node in ast.walk(tree))
        return any(name_of(node) in (_JOB_METHODS if self.is_job_attribute(node) else self._names) for node in nodes)


def _has_lambda(call: ast.Call) -> bool:
    return any(isinstance(argument, ast.Lambda) for argument in call.args[1:2])


def _findings(tree: ast.AST, steps: _StepFinder, is_workflow: bool) -> Iterator[tuple[int, str]]:
    blocks = [node for node in ast.walk(tree) if isinstance(node, ast.With | ast.AsyncWith)]
    bodies = {item.context_expr: block.body for block in blocks for item in block.items}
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
        elif steps.is_job_attribute(call.func) or (name == "map" and isinstance(call.func, ast.Name)):
            continue
        elif name in _BRANCHING_FUNCTIONS and steps.has_steps_in([*call.args, *call.keywords]):
            yield call.lineno, f"{name} runs steps in another task or thread: write job.spawn and job.wait_all"
        elif name in _TIMEOUT_FUNCTIONS and steps.has_steps_in([*call.args, *bodies.get(call, ())]):
            yield call.lineno, f"{name} puts a timeout on steps or waits: write job.timeout"
