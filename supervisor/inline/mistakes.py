"""Finds mistakes in the source of a workflow that no run would notice. Tests fail on them, and `check` reports them.

Always true: a worker never asks. A name is reported as unknown only if all code that gets the `Job` could be read.
"""

import ast
import random
import uuid
from collections.abc import Iterable, Iterator, Sequence
from fnmatch import fnmatchcase
from functools import cache
from glob import escape
from itertools import chain, islice, starmap
from types import FunctionType
from typing import Final

from supervisor.model.annotations import inspected
from supervisor.model.handler import Handler
from supervisor.model.sources import JOB_TYPES, name_of, named_by, sources_of
from supervisor.model.steps import AGENT_NOT_STRICT, USE_RUN_AGENT

_STEPS: Final = ("step", "step_transaction")
_FUNCTIONS: Final = (ast.FunctionDef, ast.AsyncFunctionDef, ast.Lambda)
_CLOCKS: Final = ("datetime.now", "datetime.utcnow", "datetime.today", "date.today")
_OF_DJANGO: Final = tuple(f"django.utils.timezone.{name}" for name in ("now", "localtime", "localdate"))
_RANDOM: Final = (uuid.uuid1, uuid.uuid4, random.random, random.randint, random.uniform, random.choice, random.shuffle)


@cache
def mistakes_in(handler: Handler[...]) -> list[str]:
    """The mistakes of *handler*, if it is a workflow, each with its remedy."""
    sources = [_Source(*source) for source in sources_of(handler.written)] if handler.is_workflow else []
    if not sources:
        return []
    read = {source.module for source in sources}
    names = {name for source in sources for name in source.step_names(read)}
    keys = [("job.step_key", name) for source in sources for name in source.key_names()]
    known = f"The steps are: {', '.join(sorted(names))}. " if names else ""
    found = [
        f"`{user}` names {name!r}, but no step or step_transaction has that name. {known}"
        "In a loop, keep the name fixed and pass `item=`"
        for user, name in (*(("compensate", name) for name in handler.compensations), *keys)
        if not any(fnmatchcase(name, pattern) for pattern in names)
    ]
    compensations = [compensation.function for compensation in handler.compensations.values()]
    places = [(sources[0], sources[0].outside_of_steps())]
    places += [(source, chain(source.in_loops(), source.in_calls(compensations))) for source in sources]
    return found + [f"{source.path}:{line}: {advice}" for source, each in places for line, advice in each]


@cache
def cautions_in(handler: Handler[...]) -> list[tuple[str, int, str]]:
    """The file, line and advice of each mistake that only gets a warning, because earlier releases accepted it."""
    own = islice(sources_of(handler.written), 1) if handler.is_workflow else ()
    return [(source.path, *found) for source in starmap(_Source, own) for found in source.clocks_of_django()]


class _Source:
    """One function of a workflow, with its syntax tree."""

    def __init__(self, function: FunctionType, tree: ast.AST) -> None:
        self.path, self.module = function.__code__.co_filename, function.__module__
        self._function, self._nodes = function, list(ast.walk(tree))
        self._calls = [node for node in self._nodes if isinstance(node, ast.Call)]
        typed = [node for node in self._nodes if isinstance(node, ast.arg) and name_of(node.annotation) in JOB_TYPES]
        self._jobs = {"job", *(parameter.arg for parameter in typed)}

    def _has_job(self, nodes: Iterable[ast.AST]) -> bool:
        return any(name_of(child) in self._jobs for node in nodes for child in ast.walk(node))

    def _global(self, node: ast.AST) -> object:
        return named_by(node, self._function)

    def step_names(self, read: set[str]) -> Iterator[str]:
        """The present and former names of its steps, as patterns. *read* are the modules whose steps are known."""
        local = {node.name for node in self._nodes if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)}
        for call in self._calls:
            callee, args, given = call.func, call.args, {keyword.arg: keyword.value for keyword in call.keywords}
            if name_of(callee) == "spawn" and len(args) > 1:
                callee, args = args[1], args[2:]
            if name_of(callee) in _STEPS or (name_of(callee) == "gather" and self._has_job([callee])):
                formers = getattr(given["formerly"], "elts", [given["formerly"]]) if "formerly" in given else []
                yield from map(self._pattern, (args[0] if args else given.get("name"), *formers))
            elif getattr(callee, "id", None) not in local and not _is_known(self._global(callee), read):
                # A library's function, or the method of an object, may have any steps if it gets the Job.
                yield from ("*" for argument in (*args, *given.values()) if name_of(argument) in self._jobs)

    def _pattern(self, node: ast.AST | None) -> str:
        if isinstance(node, ast.JoinedStr):
            return "".join(map(self._pattern, node.values))
        text = node.value if isinstance(node, ast.Constant) else node and self._global(node)
        return escape(text) if isinstance(text, str) else "*"

    def key_names(self) -> list[str]:
        """The names that it gives to `step_key`."""
        given = (argument for call in self._calls if name_of(call.func) == "step_key" for argument in call.args)
        return [str(argument.value) for argument in given if isinstance(argument, ast.Constant) and argument.value]

    def _own_calls(self) -> list[ast.Call]:
        """The calls that are not in a nested function, which may be a step."""
        functions = [node for node in self._nodes if isinstance(node, _FUNCTIONS)]
        inner = {node for function in functions[1:] for node in ast.walk(function)}
        return [call for call in self._calls if call not in inner]

    def clocks_of_django(self) -> Iterator[tuple[int, str]]:
        """Where the workflow's own function asks Django for the current time."""
        for call in self._own_calls():
            called = self._global(call.func)
            is_clock = isinstance(called, FunctionType) and f"{called.__module__}.{called.__name__}" in _OF_DJANGO
            if is_clock and not call.args and all(keyword.arg != "value" for keyword in call.keywords):
                remedy = "use job.now(), or timezone.localtime(job.now()) for the local time"
                yield call.lineno, f"{ast.unparse(call.func)}() differs in each replay: {remedy}"

    def outside_of_steps(self) -> Iterator[tuple[int, str]]:
        """What the workflow's own function does that a replay would repeat."""
        awaited = {node.value for node in self._nodes if isinstance(node, ast.Await)}
        for call in self._own_calls():
            text, called = ast.unparse(call.func), self._global(call.func)
            is_global = text.partition(".")[0] in self._function.__globals__ and not text.startswith("asyncio.")
            if text.endswith(_CLOCKS) or called in _RANDOM:
                yield call.lineno, f"{text}() differs in each replay: use job.now(), job.uuid() or job.random()"
            elif call in awaited and is_global and not self._has_job([call]) and not _mentions_job(called):
                owner = self._global(call.func.value) if isinstance(call.func, ast.Attribute) else None
                is_agent = type(owner).__module__ == "pydantic_ai.agent"
                repeated = (
                    f"each replay would call {text} again: {USE_RUN_AGENT if is_agent else _as_step(text, called)}"
                )
                yield call.lineno, AGENT_NOT_STRICT if self._is_in_steps_of(call) else repeated

    def _is_in_steps_of(self, call: ast.Call) -> bool:
        """Whether *call* is in a `with steps_of(job)` block. One step for a whole agent would repeat its calls."""
        blocks = (node for node in self._nodes if isinstance(node, ast.With) and call in ast.walk(node))
        entered = (item.context_expr for block in blocks for item in block.items)
        return any(
            isinstance(expression, ast.Call) and name_of(expression.func) == "steps_of" for expression in entered
        )

    def in_loops(self) -> Iterator[tuple[int, str]]:
        """The waits that would get the same signal in each turn of a loop. A timeout or an item may be the reason."""
        for loop in (node for node in self._nodes if isinstance(node, ast.For | ast.While | ast.ListComp)):
            parts = list(ast.walk(loop))
            changing = {part.id for part in parts if isinstance(part, ast.Name) and isinstance(part.ctx, ast.Store)}
            for call in (call for call in self._calls if call in parts and name_of(call.func) == "wait_for"):
                named = [child for arg in call.args for child in ast.walk(arg)]
                varies = any(isinstance(node, ast.Call) or name_of(node) in changing for node in named)
                if self._has_job([call.func]) and len(call.args) == 1 and not call.keywords and not varies:
                    yield call.lineno, "only the first signal of a name counts: use a new name, or job.receive"

    def in_calls(self, compensations: Sequence[object]) -> Iterator[tuple[int, str]]:
        """What is wrong with the functions that it gives to `step` and `spawn`."""
        tries = [node for node in self._nodes if isinstance(node, ast.Try)]
        on_error = {child for node in tries for part in (*node.handlers, *node.finalbody) for child in ast.walk(part)}
        for call in self._calls:
            function = self._global(call.args[1]) if len(call.args) > 1 and self._has_job([call.func]) else None
            if not isinstance(function, FunctionType):
                continue
            name, args, parameters = function.__name__, call.args[2:], list(inspected(function).parameters)
            if name_of(call.func) == "spawn" and not self._has_job(args) and not _mentions_job(function):
                yield call.lineno, f"each replay would call {name} again: spawn a function that calls it in job.step"
            if name_of(call.func) != "step":
                continue
            if call in on_error and function in compensations:
                yield call.lineno, f"{name} is in `compensate` too, so it could run twice: remove this step"
            for option in sorted({str(keyword.arg) for keyword in call.keywords} & {*parameters[len(args) :]}):
                advice = f"To pass it to your function, write `functools.partial({name}, {option}=...)`"
                yield call.lineno, f"`{option}=` is for the step itself, so {name}() does not receive it. {advice}"
            used = {name_of(node) for node in self._nodes if getattr(node, "lineno", 0) > (call.end_lineno or 0)}
            own = {node.id for node in self._nodes if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store)}
            for arg, parameter in zip(args, parameters, strict=False):
                if getattr(arg, "id", None) in used & own and parameter in _changed_by(function):
                    yield call.lineno, f"a replay would miss how {name} changes {parameter!r}: return the new value"


def _as_step(text: str, function: object) -> str:
    """How to make a call a step. A method or a library's function may return what cannot be stored, such as a row."""
    if callable(function) and any(sources_of(function)):
        return f'write `await job.step("name", {text}, ...)`'
    return 'call it in a function that returns plain data, and write `await job.step("name", function, ...)`'


def _is_known(function: object, read: set[str]) -> bool:
    module = str(getattr(function, "__module__", None))
    return module in read or module.partition(".")[0] in ("supervisor", "functools")


def _mentions_job(function: object) -> bool:
    trees = [tree for _, tree in sources_of(function)] if callable(function) else []
    return any(name_of(node) in ("job", *_STEPS, "wait_for", "receive") for tree in trees for node in ast.walk(tree))


def _changed_by(function: FunctionType) -> set[str]:
    """The variables whose attributes or items *function* assigns, or to which it appends."""
    parts = [node for _, tree in list(sources_of(function))[:1] for node in ast.walk(tree)]
    return {
        getattr(part.value, "id", "")
        for part in parts
        if isinstance(part, ast.Attribute | ast.Subscript)
        and (isinstance(part.ctx, ast.Store) or name_of(part) == "append")
    }
