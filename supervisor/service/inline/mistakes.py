"""Finds mistakes in the source of a workflow that no run would notice. Tests fail on them, and `check` reports them.

Always true: a worker never asks. A name is reported as unknown only if all code that gets the `Job` could be read.

Elsewhere: what a run would notice only after the deploy (risks.py).
"""

import ast
import builtins
import inspect
import random
import uuid
from collections.abc import Iterable, Iterator, Sequence
from fnmatch import fnmatchcase
from functools import cache, partial
from glob import escape
from itertools import chain, islice, starmap
from types import FunctionType, MethodType
from typing import Final

from supervisor.core.model.annotations import inspect_signature
from supervisor.core.model.codec import Unstorable, why_unusable
from supervisor.core.model.handler import Handler
from supervisor.core.model.return_values import ReturnCodec
from supervisor.core.model.sources import name_of, sources_of
from supervisor.core.model.steps import USE_RUN_AGENT
from supervisor.service.inline.source import STEP_METHODS, FunctionSource
lazy from supervisor.workflows.values.forms import form_of

_CONTAINER_NODES: Final = (ast.List, ast.Dict, ast.Set, ast.ListComp, ast.DictComp, ast.SetComp)
_CONTAINER_TYPES: Final = ("list", "dict", "set", "defaultdict", "Counter", "deque", "OrderedDict")
_MUTATING_METHODS: Final = (
    *("append", "appendleft", "extend", "insert", "add", "update", "setdefault"),
    *("pop", "popleft", "popitem", "remove", "discard", "clear", "sort"),
)
_CLOCKS: Final = ("datetime.now", "datetime.utcnow", "datetime.today", "date.today")
_DJANGO_CLOCKS: Final = tuple(f"django.utils.timezone.{name}" for name in ("now", "localtime", "localdate"))
_RANDOM: Final = (uuid.uuid1, uuid.uuid4, random.random, random.randint, random.uniform, random.choice, random.shuffle)


@cache
def mistakes_in(handler: Handler[...]) -> list[str]:
    """The mistakes of *handler*, if it is a workflow, each with its remedy."""
    # `written` is the user's own function, without a framework's wrapper.
    sources = [_Source(*source) for source in sources_of(handler.written)] if handler.is_workflow else []
    if not sources:
        return []
    parsed_modules = {source.module for source in sources}
    names = {name for source in sources for name in source.step_names(parsed_modules)}
    keys = [("job.step_key", name) for source in sources for name in source.key_names()]
    steps_hint = f"The steps are: {', '.join(sorted(names))}. " if names else ""
    unknown_names = [
        f"`{option}` names {name!r}, but no step or step_transaction has that name. {steps_hint}"
        "In a loop, keep the name fixed and pass `item=`"
        for option, name in (*(("compensate", name) for name in handler.compensations), *keys)
        if not any(fnmatchcase(name, pattern) for pattern in names)
    ]
    compensations = [compensation.function for compensation in handler.compensations.values()]
    findings_by_source = [(sources[0], sources[0].outside_of_steps())]
    findings_by_source += [
        (source, chain(source.in_loops(), source.in_nested_steps(), source.in_calls(compensations)))
        for source in sources
    ]
    return unknown_names + [
        f"{source.path}:{line}: {advice}" for source, findings in findings_by_source for line, advice in findings
    ]


def unreadable_types_in(handler: Handler[...]) -> Iterator[str]:
    """The return types of *handler*, and of its steps and child jobs, that cannot be stored. A run would end there."""
    if handler.returns is not None and (problem := _type_problem(handler)):
        yield problem
    for source in starmap(_Source, sources_of(handler.written) if handler.expects_steps else ()):
        yield from (f"{source.path}:{line}: {advice}" for line, advice in source.unreadable_types())


def _type_problem(function: object) -> str | None:
    try:
        if type(function) is Handler:
            ReturnCodec(function.fn, per_batch_item=function.batch is not None).check_defined()
        elif type(function) in (FunctionType, MethodType, partial):
            form_of(function)  # type: ignore[arg-type]
    except Unstorable as error:
        return str(error)
    return None


@cache
def warnings_in(handler: Handler[...]) -> list[tuple[str, int, str]]:
    """The file, line and advice of each mistake that only gets a warning, because earlier releases accepted it."""
    own_source = islice(sources_of(handler.written), 1) if handler.is_workflow else ()
    return [
        (source.path, *finding) for source in starmap(_Source, own_source) for finding in source.django_clock_calls()
    ]


class _Source(FunctionSource):
    """One function of a workflow."""

    def step_names(self, parsed_modules: set[str]) -> Iterator[str]:
        """The present and former names of its steps, as patterns. The steps of *parsed_modules* are known."""
        local_functions = {
            node.name for node in self._nodes if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
        }
        for call in self._calls:
            callee = call.func
            args = call.args
            keywords = {keyword.arg: keyword.value for keyword in call.keywords}
            if name_of(callee) == "spawn" and len(args) > 1:
                callee, args = args[1], args[2:]
            if name_of(callee) in STEP_METHODS or (name_of(callee) == "gather" and self._has_job([callee])):
                former_names = (
                    getattr(keywords["formerly"], "elts", [keywords["formerly"]]) if "formerly" in keywords else []
                )
                yield from map(self._pattern, (args[0] if args else keywords.get("name"), *former_names))
            elif getattr(callee, "id", None) not in local_functions and not _has_known_steps(
                self._resolve_global(callee), parsed_modules
            ):
                # A library's function, or the method of an object, may have any steps if it gets the Job.
                yield from ("*" for argument in (*args, *keywords.values()) if name_of(argument) in self._job_names)

    def _pattern(self, node: ast.AST | None) -> str:
        if isinstance(node, ast.JoinedStr):
            return "".join(map(self._pattern, node.values))
        text = node.value if isinstance(node, ast.Constant) else node and self._resolve_global(node)
        return escape(text) if isinstance(text, str) else "*"

    def key_names(self) -> list[str]:
        """The names that it gives to `step_key`, except to that of a ChildJob."""
        parameters = (node for node in self._nodes if isinstance(node, ast.arg))
        children = {"child", *(parameter.arg for parameter in parameters if "ChildJob" in ast.unparse(parameter))}
        arguments = (
            argument
            for call in self._calls
            if name_of(call.func) == "step_key" and name_of(getattr(call.func, "value", None)) not in children
            for argument in call.args
        )
        return [str(argument.value) for argument in arguments if isinstance(argument, ast.Constant) and argument.value]

    def django_clock_calls(self) -> Iterator[tuple[int, str]]:
        """Where the workflow's own function asks Django for the current time."""
        for call in self._own_calls():
            callee = self._resolve_global(call.func)
            is_clock = isinstance(callee, FunctionType) and f"{callee.__module__}.{callee.__name__}" in _DJANGO_CLOCKS
            if is_clock and not call.args and all(keyword.arg != "value" for keyword in call.keywords):
                remedy = "use job.now(), or timezone.localtime(job.now()) for the local time"
                yield call.lineno, f"{ast.unparse(call.func)}() differs in each replay: {remedy}"

    def outside_of_steps(self) -> Iterator[tuple[int, str]]:
        """What the workflow's own function does that a replay would repeat."""
        awaited = {node.value for node in self._nodes if isinstance(node, ast.Await)}
        for call in self._own_calls():
            text = ast.unparse(call.func)
            callee = self._resolve_global(call.func)
            is_global = text.partition(".")[0] in self._function.__globals__ and not text.startswith("asyncio.")
            if text.endswith(_CLOCKS) or callee in _RANDOM:
                yield call.lineno, f"{text}() differs in each replay: use job.now(), job.uuid() or job.random()"
            elif self._is_effect(call) and not self._depends_on_version(call):
                yield call.lineno, f"each replay would call {text} again: call it in the function of a job.step"
            elif call in awaited and is_global and not self._has_job([call]) and not _mentions_job(callee):
                owner = self._resolve_global(call.func.value) if isinstance(call.func, ast.Attribute) else None
                is_agent = type(owner).__module__ == "pydantic_ai.agent"
                advice = (
                    f"each replay would call {text} again: {USE_RUN_AGENT if is_agent else _step_advice(text, callee)}"
                )
                yield call.lineno, advice

    def in_nested_steps(self) -> Iterator[tuple[int, str]]:
        """The variables of this function that the function of a step, which it defines, changes for other code."""
        nested = {
            node.name: node for node in self._nodes[1:] if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
        }
        for call in self._calls:
            if name_of(call.func) not in STEP_METHODS or len(call.args) < 2 or not self._has_job([call.func]):
                continue
            for function in (nested[name] for name in map(name_of, ast.walk(call.args[1])) if name in nested):
                inside = set(ast.walk(function))
                outside = [node for node in self._nodes if node not in inside]
                changed = _outer_variables_changed_by(function, outside) - _variables_assigned_from(call, outside)
                for name in sorted(changed & _variables_read(outside, call)):
                    yield call.lineno, f"a replay would miss how {function.name} changes {name!r}: return the new value"

    def unreadable_types(self) -> Iterator[tuple[int, str]]:
        """The functions of steps, and the handlers of child jobs, whose results could not be stored."""
        nested = {node.name: node for node in self._nodes if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)}
        code = self._function.__code__
        local_names = {*code.co_varnames, *code.co_cellvars, *code.co_freevars}
        for call in (call for call in self._calls if len(call.args) > 1 and self._has_job([call.func])):
            functions: list[ast.AST] = [call.args[1]] if name_of(call.func) in STEP_METHODS else []
            if name_of(call.func) == "gather":
                functions = [node for node in ast.walk(call.args[1]) if type(self._resolve_global(node)) is Handler]
            for node in functions:
                while isinstance(node, ast.Call) and name_of(node.func) in ("partial", "sync_to_async") and node.args:
                    node = node.args[0]
                if isinstance(node, ast.Name) and node.id in nested:
                    problem = self._missing_name_in(nested[node.id], local_names)
                else:
                    problem = None if _base_variable(node) in local_names else _type_problem(self._resolve_method(node))
                if problem:
                    yield call.lineno, f"the result of {ast.unparse(node)} cannot be stored: {problem}"

    def _resolve_method(self, node: ast.AST) -> object:
        """Like `_resolve_global`, but also for a method of a global object. No code of that object runs."""
        if (found := self._resolve_global(node)) is not None or not isinstance(node, ast.Attribute):
            return found
        owner = self._resolve_global(node.value)
        member = None if owner is None else inspect.getattr_static(owner, node.attr, None)
        member = member.__func__ if type(member) in (classmethod, staticmethod) else member  # type: ignore[union-attr]
        return MethodType(member, owner) if type(member) is FunctionType else None

    def _missing_name_in(self, function: ast.FunctionDef | ast.AsyncFunctionDef, local_names: set[str]) -> str | None:
        """Why the return type of a nested *function*, which does not exist before a run, could not be evaluated."""
        known = {*local_names, *self._function.__globals__, *vars(builtins), *_variables_bound(self._nodes)}
        known |= {node.asname or node.name.partition(".")[0] for node in self._nodes if isinstance(node, ast.alias)}
        known |= {node.name for node in self._nodes if isinstance(node, ast.ClassDef | ast.TypeVar)}
        names = [node.id for node in ast.walk(function.returns or ast.Pass()) if isinstance(node, ast.Name)]
        missing = next((name for name in names if name not in known), None)
        return missing and f"its return type {why_unusable(NameError(name=missing))}"

    def in_loops(self) -> Iterator[tuple[int, str]]:
        """The waits that would get the same signal in each turn of a loop. A timeout or an item may be the reason."""
        for loop in (node for node in self._nodes if isinstance(node, ast.For | ast.While | ast.ListComp)):
            parts = list(ast.walk(loop))
            loop_variables = {
                part.id for part in parts if isinstance(part, ast.Name) and isinstance(part.ctx, ast.Store)
            }
            for call in (call for call in self._calls if call in parts and name_of(call.func) == "wait_for"):
                argument_nodes = [child for arg in call.args for child in ast.walk(arg)]
                varies = any(isinstance(node, ast.Call) or name_of(node) in loop_variables for node in argument_nodes)
                if self._has_job([call.func]) and len(call.args) == 1 and not call.keywords and not varies:
                    yield call.lineno, "only the first signal of a name counts: use a new name, or job.receive"

    def in_calls(self, compensations: Sequence[object]) -> Iterator[tuple[int, str]]:
        """What is wrong with the functions that it gives to `step` and `spawn`."""
        try_blocks = [node for node in self._nodes if isinstance(node, ast.Try)]
        on_error = {
            child for node in try_blocks for part in (*node.handlers, *node.finalbody) for child in ast.walk(part)
        }
        for call in self._calls:
            function = self._resolve_global(call.args[1]) if len(call.args) > 1 and self._has_job([call.func]) else None
            if not isinstance(function, FunctionType):
                continue
            name = function.__name__
            args = call.args[2:]
            parameters = list(inspect_signature(function).parameters)
            if name_of(call.func) == "spawn" and not self._has_job(args) and not _mentions_job(function):
                yield call.lineno, f"each replay would call {name} again: spawn a function that calls it in job.step"
            if name_of(call.func) != "step":
                continue
            if call in on_error and function in compensations:
                yield call.lineno, f"{name} is in `compensate` too, so it could run twice: remove this step"
            for option in sorted({str(keyword.arg) for keyword in call.keywords} & {*parameters[len(args) :]}):
                advice = f"To pass it to your function, write `functools.partial({name}, {option}=...)`"
                yield call.lineno, f"`{option}=` is for the step itself, so {name}() does not receive it. {advice}"
            used_later = {name_of(node) for node in self._nodes if getattr(node, "lineno", 0) > (call.end_lineno or 0)}
            assigned = {
                node.id for node in self._nodes if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store)
            }
            for arg, parameter in zip(args, parameters, strict=False):
                if getattr(arg, "id", None) in used_later & assigned and parameter in _variables_mutated_by(function):
                    yield call.lineno, f"a replay would miss how {name} changes {parameter!r}: return the new value"


def _step_advice(text: str, function: object) -> str:
    """How to make a call a step. A method or a library's function may return what cannot be stored, such as a row."""
    if callable(function) and any(sources_of(function)):
        return f'write `await job.step("name", {text}, ...)`'
    return 'call it in a function that returns plain data, and write `await job.step("name", function, ...)`'


def _has_known_steps(function: object, parsed_modules: set[str]) -> bool:
    module = str(getattr(function, "__module__", None))
    return module in parsed_modules or module.partition(".")[0] in ("supervisor", "functools")


def _mentions_job(function: object) -> bool:
    trees = [tree for _, tree in sources_of(function)] if callable(function) else []
    return any(
        name_of(node) in ("job", *STEP_METHODS, "wait_for", "receive") for tree in trees for node in ast.walk(tree)
    )


def _variables_mutated_by(function: FunctionType) -> set[str]:
    """The variables whose attributes or items *function* assigns, or to which it appends."""
    parts = [node for _, tree in list(sources_of(function))[:1] for node in ast.walk(tree)]
    return {
        getattr(part.value, "id", "")
        for part in parts
        if isinstance(part, ast.Attribute | ast.Subscript)
        and (isinstance(part.ctx, ast.Store) or name_of(part) == "append")
    }


def _outer_variables_changed_by(function: ast.FunctionDef | ast.AsyncFunctionDef, outside: list[ast.AST]) -> set[str]:
    """The variables of the nodes *outside* that the nested *function* assigns, or whose contents it changes."""
    nodes = list(ast.walk(function))
    rebound = {name for node in nodes if isinstance(node, ast.Nonlocal) for name in node.names}
    containers = {
        name_of(target)
        for node in outside
        if isinstance(node, ast.Assign | ast.AnnAssign)
        and (isinstance(node.value, _CONTAINER_NODES) or name_of(getattr(node.value, "func", None)) in _CONTAINER_TYPES)
        for target in (node.targets if isinstance(node, ast.Assign) else [node.target])
    }
    changed = set()
    for node in nodes:
        if isinstance(node, ast.Attribute | ast.Subscript):
            name = _base_variable(node)
            if not isinstance(node.ctx, ast.Load) or (name in containers and name_of(node) in _MUTATING_METHODS):
                changed.add(name)
    return rebound | (changed & _variables_bound(outside)) - _variables_bound(nodes)


def _variables_assigned_from(call: ast.Call, nodes: list[ast.AST]) -> set[str]:
    """The variables that get the result of *call*."""
    assignments = (node for node in nodes if isinstance(node, ast.Assign | ast.AnnAssign) and call in ast.walk(node))
    return _variables_bound(part for node in assignments for part in ast.walk(node))


def _base_variable(node: ast.AST) -> str:
    """The variable with which an expression such as `totals[day].items` begins."""
    while isinstance(node, ast.Attribute | ast.Subscript):
        node = node.value
    return node.id if isinstance(node, ast.Name) else ""


def _variables_bound(nodes: Iterable[ast.AST]) -> set[str]:
    return {
        node.arg if isinstance(node, ast.arg) else node.id
        for node in nodes
        if isinstance(node, ast.arg) or (isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store))
    }


def _variables_read(nodes: list[ast.AST], call: ast.Call) -> set[str]:
    """The variables that *nodes* may read after *call*: below it, or in a loop around it."""
    loops = (node for node in nodes if isinstance(node, ast.For | ast.AsyncFor | ast.While) and call in ast.walk(node))
    first_line = min((loop.lineno for loop in loops), default=(call.end_lineno or 0) + 1)
    return {
        node.id
        for node in nodes
        if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Load) and node.lineno >= first_line
    }
