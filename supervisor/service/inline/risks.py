"""Finds code in any handler that a run would refuse or repeat, so that `check` can warn before the deploy.

Always true: a finding is only a warning, because the search can be wrong either way. A worker never asks.
"""

import ast
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, islice, starmap
from types import FunctionType, UnionType
from typing import Final

from supervisor.core.model.handler import Handler, registry
from supervisor.core.model.sources import name_of, sources_of
from supervisor.core.model.steps import WAIT_METHODS
from supervisor.service.inline.source import STEP_METHODS, FunctionSource

_ENQUEUE_NAMES: Final = ("enqueue", "aenqueue", "enqueue_many", "enqueue_batch", "delay", "apply_async")


def risks_in(handler: Handler[...]) -> Iterator[str]:
    """The lines of *handler*, and of the functions of its steps, that probably make a job fail or repeat work."""
    for own in starmap(_Source, islice(sources_of(handler.written), 1)):
        if not handler.is_workflow:  # any enqueue outside a step is one of its mistakes
            yield from (f"{own.path}:{line}: {advice}" for line, advice in own.enqueues_before_waits())
        for source in (own, *own.steps()):
            findings = chain(source.mishandled_stops(), source.waits_for_results())
            yield from (f"{source.path}:{line}: {advice}" for line, advice in findings)


class _Source(FunctionSource):
    def steps(self) -> Iterator[_Source]:
        """The global functions that it gives to `step` and `step_transaction`."""
        calls = (call for call in self._calls if name_of(call.func) in STEP_METHODS and self._has_job([call.func]))
        callees = (self._resolve_global(argument) for call in calls for argument in call.args[1:2])
        for function in dict.fromkeys(callee for callee in callees if type(callee) is FunctionType):
            yield from starmap(_Source, islice(sources_of(function), 1))

    def mishandled_stops(self) -> Iterator[tuple[int, str]]:
        """Where it carries on after a request to stop. A function that cancels tasks expects their `CancelledError`."""
        if not any(name_of(call.func) in ("cancel", "uncancel", "restart") for call in self._calls):
            remedy = (
                "raise it again. Async code that finishes its work can call asyncio.current_task().uncancel() instead,"
                " but must not read job.cancelled"
            )
            for line in chain.from_iterable(map(_lines_that_swallow_cancellation, self._nodes)):
                yield line, f"code that catches CancelledError counts as interrupted: {remedy}"
        for block in (node for node in self._nodes if isinstance(node, ast.Try)):
            unguarded = (node for node in block.finalbody if "cancelled" not in map(name_of, ast.walk(node)))
            remedy = "move it out, unless it hands on exactly the remaining work"
            for call in self._job_calls(unguarded, ["restart"]):
                yield call.lineno, f"job.restart in `finally` also takes effect if the work was interrupted: {remedy}"

    def waits_for_results(self) -> Iterator[tuple[int, str]]:
        """Where it waits for a result after it has enqueued a job."""
        enqueues = [call.lineno for call in self._calls if self._is_enqueue(call)]
        for call in filter(self._is_result_call, self._calls):
            if any(line <= call.lineno for line in enqueues) and "timeout=0" not in map(ast.unparse, call.keywords):
                yield call.lineno, "a job that waits for the result of another job would become dead: use job.gather"

    def _is_result_call(self, call: ast.Call) -> bool:
        if isinstance(call.func, ast.Attribute) and call.func.attr in ("of", "wait"):
            return type(self._resolve_global(call.func.value)).__name__ == "Results"
        return name_of(call.func) in ("result", "result_of") and any(map(_may_be_connection, call.args[:1]))

    def enqueues_before_waits(self) -> Iterator[tuple[int, str]]:
        """Where its own function enqueues a job without a unique key, and a later statement of the block waits."""
        parts = (getattr(node, name, None) for node in self._nodes for name in ("body", "orelse"))
        before_waits: set[ast.AST] = set()
        for block in (part for part in parts if isinstance(part, list)):  # outer blocks come first
            for index, statement in enumerate(block, 1):
                if self._job_calls(block[index:], WAIT_METHODS):
                    before_waits.update(ast.walk(statement))
                elif isinstance(block[-1], ast.Return | ast.Raise):
                    before_waits.difference_update(ast.walk(statement))
        remedy = (
            "enqueue in a job.step. If jobs are unfinished, keep the old code for them under a test of job.version,"
            " and increase the handler's version="
        )
        for call in filter(self._is_enqueue, self._own_calls()):
            if call in before_waits and not (self._may_have_unique_key(call) or self._depends_on_version(call)):
                yield call.lineno, f"a job that enqueues and then waits would become dead: {remedy}"

    def _job_calls(self, statements: Iterable[ast.AST], methods: Sequence[str]) -> list[ast.Call]:
        calls = (node for statement in statements for node in ast.walk(statement) if isinstance(node, ast.Call))
        return [call for call in calls if name_of(call.func) in methods and self._has_job([call.func])]

    def _is_enqueue(self, call: ast.Call) -> bool:
        return name_of(call.func) in _ENQUEUE_NAMES and self._is_effect(call)

    def _may_have_unique_key(self, call: ast.Call) -> bool:
        """Whether *call* passes a unique key, or names a handler or task that declares one."""
        named = chain.from_iterable(map(self._handlers_named_by, ast.walk(call)))
        return any(keyword.arg in ("unique_key", None) for keyword in call.keywords) or any(
            handler.unique_key is not None for handler in named
        )

    def _handlers_named_by(self, node: ast.AST) -> list[Handler[...]]:
        """The handler that *node* is, or else all whose kind or function has that name."""
        if type(found := self._resolve_global(node)) is Handler:
            return [found]
        name = node.value if isinstance(node, ast.Constant) else name_of(node)
        return [one for one in registry().values() if name in (one.kind, getattr(one.written, "__name__", one.kind))]


def _may_be_connection(argument: ast.AST) -> bool:
    """False for a number, which is the timeout of a future."""
    return not isinstance(argument, ast.Constant) or isinstance(argument.value, str)


def _lines_that_swallow_cancellation(block: ast.AST) -> Iterator[int]:
    """The `except` clauses and `suppress` calls of *block* that catch `CancelledError` and do not raise again."""
    if not isinstance(block, ast.Try | ast.TryStar | ast.With):
        return
    awaits = any(_contains(statement, ast.Await | ast.AsyncFor | ast.AsyncWith) for statement in block.body)
    catching = {"CancelledError", "BaseException"} if awaits else {"CancelledError"}

    def catches(classes: Iterable[ast.AST]) -> bool:
        return any(name_of(node) in catching and name_of(getattr(node, "value", None)) != "futures" for node in classes)

    if isinstance(block, ast.With):
        calls = (item.context_expr for item in block.items if isinstance(item.context_expr, ast.Call))
        yield from (call.lineno for call in calls if name_of(call.func) == "suppress" and catches(call.args))
        return
    for clause in block.handlers:
        if catches(ast.walk(clause.type or ast.Name("BaseException"))):
            if not (_contains(clause, ast.Raise) or "raise_if_cancelled" in map(name_of, ast.walk(clause))):
                yield clause.lineno
            return  # later clauses do not get it


def _contains(tree: ast.AST, node_type: type | UnionType) -> bool:
    return any(isinstance(node, node_type) for node in ast.walk(tree))
