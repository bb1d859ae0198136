"""The syntax tree of one function of a handler, with the questions that mistakes.py and risks.py both ask of it."""

import ast
from collections.abc import Iterable
from types import FunctionType
from typing import Final

from supervisor.core.model.handler import Handler
from supervisor.core.model.sources import JOB_TYPES, name_of, resolve_global

STEP_METHODS: Final = ("step", "step_transaction")
_EFFECTS: Final = ("enqueue", "signal", "send", "publish")
_ENQUEUE_METHODS: Final = {
    "celery": ("delay", "apply_async"),
    **dict.fromkeys(("supervisor", "django", "django_tasks"), ("enqueue", "aenqueue")),
}
_FUNCTION_NODES: Final = (ast.FunctionDef, ast.AsyncFunctionDef, ast.Lambda)


class FunctionSource:
    """One function, with its syntax tree."""

    def __init__(self, function: FunctionType, tree: ast.AST) -> None:
        self.path, self.module = function.__code__.co_filename, function.__module__
        self._function, self._nodes = function, list(ast.walk(tree))
        self._calls = [node for node in self._nodes if isinstance(node, ast.Call)]
        job_parameters = [
            node for node in self._nodes if isinstance(node, ast.arg) and name_of(node.annotation) in JOB_TYPES
        ]
        self._job_names = {"job", *(parameter.arg for parameter in job_parameters)}

    def _has_job(self, nodes: Iterable[ast.AST]) -> bool:
        return any(name_of(child) in self._job_names for node in nodes for child in ast.walk(node))

    def _resolve_global(self, node: ast.AST) -> object:
        return resolve_global(node, self._function)

    def _own_calls(self) -> list[ast.Call]:
        """The calls that are not in a nested function, which may be a step."""
        functions = [node for node in self._nodes if isinstance(node, _FUNCTION_NODES)]
        inner = {node for function in functions[1:] for node in ast.walk(function)}
        return [call for call in self._calls if call not in inner]

    def _is_effect(self, call: ast.Call) -> bool:
        """Whether *call* is this package's `enqueue`, `signal`, `send` or `publish`, or enqueues a handler or task."""
        if isinstance(call.func, ast.Attribute):
            owner_type = type(self._resolve_global(call.func.value))  # it may be a lazy object
            library = "supervisor" if owner_type is Handler else owner_type.__module__.partition(".")[0]
            if call.func.attr in _ENQUEUE_METHODS.get(library, ()):
                return True
        callee = self._resolve_global(call.func)
        is_ours = type(callee) is FunctionType and callee.__module__.startswith("supervisor.core.client.")
        return is_ours and name_of(call.func).startswith(_EFFECTS)

    def _depends_on_version(self, call: ast.Call) -> bool:
        """Whether *call* is under a test of `job.version`. Jobs of an earlier release may still need it."""
        return any(
            isinstance(node, ast.If) and "version" in map(name_of, ast.walk(node.test)) and call in ast.walk(node)
            for node in self._nodes
        )
