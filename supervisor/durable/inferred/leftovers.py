"""Predicts from its code whether a branch that outlives its handler is about to call a step.

A handler that has called no step finishes when it returns, even if it left tasks running. It must not pay for waiting,
so only a branch that is predicted to call a step delays it. If the prediction misses a branch, that branch's step is
rejected as too late (calls/caller.py).

Changes: nothing. It reads the bytecode and variables of the branch.

For: handlers that take a `Job` and are not strict.

Why: a job's first step may be called by a task that the handler does not await.

Without it: that step does not run, and `step.too_late` is logged.

Elsewhere: what happens to the branch afterwards (branches/ending.py).
"""

from __future__ import annotations

import dis
import inspect
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from functools import lru_cache, partial
from itertools import pairwise
from types import CodeType, FunctionType, MemberDescriptorType, MethodType
from typing import Any, Final, NamedTuple

from supervisor.durable.branches.tree import Branch
from supervisor.durable.inferred.tree import WatchedBranch
from supervisor.model.job import Job
from supervisor.patches import Patch
from supervisor.runtime.libraries import is_library

_ASKS: Final = frozenset(("step", "step_transaction", "sleep", "sleep_until", "wait_for", "wait_for_first", "gather"))
_MOST_FUNCTIONS: Final = 200

patch = Patch(__name__)


class _Reading(NamedTuple):
    """The names that a function and its inner functions mention."""

    names: frozenset[str]
    asked: frozenset[str]
    """The variables and attributes on which they use a method that `Job` has for steps."""


def heads_for_a_step(branch: Branch) -> bool:
    """Return whether the function of *branch*, or an application function that it mentions, calls a step."""
    if not branch.own or not patch.on:
        return False
    frame = getattr(branch.coroutine, "cr_frame", None)
    left = [*_functions(branch.function)] if frame is None else [(frame.f_code, frame.f_globals, frame.f_locals)]
    read: set[CodeType] = set()
    while left and len(read) < _MOST_FUNCTIONS:
        code, module, variables = left.pop()
        if code in read or (read and is_library(module, branch.tree.package)):
            continue
        read.add(code)
        names, asked = _reading(code)
        known = [*variables.values(), *(module[name] for name in names if name in module)]
        for name in asked:
            values = [one for one in (variables.get(name), *_attributes(known, frozenset([name]))) if one is not None]
            if any(type(one) in (Job, property, MemberDescriptorType) for one in values):
                return True
            knows_job = isinstance(branch, WatchedBranch) and branch.knows_job
            if not values and (knows_job or "job" in name):  # it gets its value later
                return True
        left += [function for one in (*known, *_attributes(known, names)) for function in _functions(one)]
    return False


@lru_cache(1024)
def _reading(code: CodeType) -> _Reading:
    inner = [_reading(one) for one in code.co_consts if isinstance(one, CodeType)]
    steps = (one for one in dis.get_instructions(code) if one.opname != "EXTENDED_ARG")
    asked = frozenset(
        str(before.argval[-1] if isinstance(before.argval, tuple) else before.argval)  # 3.13 loads two at once
        for before, one in pairwise(steps)
        if one.opname in ("LOAD_METHOD", "LOAD_ATTR") and one.argval in _ASKS and before.opname != "LOAD_GLOBAL"
    )
    return _Reading(
        frozenset(code.co_names).union(*(one.names for one in inner)), asked.union(*(one.asked for one in inner))
    )


def _attributes(holders: Iterable[object], names: frozenset[str]) -> Iterator[object]:
    return (inspect.getattr_static(holder, name, None) for holder in holders for name in names)


def _functions(one: object) -> Iterator[tuple[CodeType, Mapping[str, Any], Mapping[str, Any]]]:
    """The code, the globals and the known variables of what a call of *one* runs. No code of the application is run."""
    given: list[object] = []
    while type(one) in (partial, MethodType, staticmethod, classmethod):
        wrapper: Any = one
        given += [*wrapper.args, *wrapper.keywords.values()] if type(one) is partial else []
        given += [wrapper.__self__] if type(one) is MethodType else []
        one = wrapper.func if type(one) is partial else wrapper.__func__
    if type(one) is FunctionType:
        variables = {str(place): value for place, value in enumerate(given)}
        for name, cell in zip(one.__code__.co_freevars, one.__closure__ or (), strict=True):
            with suppress(ValueError):  # it has no value yet
                variables[name] = cell.cell_contents
        yield one.__code__, one.__globals__, variables
        yield from _functions(vars(one).get("__wrapped__"))
    for argument in given:  # asyncio.to_thread passes its function so
        yield from _functions(argument)


@patch.probe
def _finds_a_step() -> bool:
    return "job" in _reading((lambda job: job.step("probe", int)).__code__).asked
