"""Names the tasks and threads that a handler starts after their functions.

`asyncio.as_completed` starts its coroutines in set order, so their names also include a digest of their arguments (a
*mark*). If several have the same mark, their positions in the list distinguish them.

Always true: no code of an argument is run.

Elsewhere: the tasks (branch_tasks.py); steps of tasks that cannot be distinguished (matching.py).
"""

from asyncio import iscoroutine
from collections.abc import Collection
from functools import cached_property
from types import MethodType
from typing import Any, Final

from supervisor.adapters.operation import drive_async
from supervisor.durable.branches.tree import Branch
from supervisor.durable.calls.caller import CALL_ARGUMENTS
from supervisor.durable.calls.step import StepFunction
from supervisor.durable.inferred.digests import mark_of

STRANGER: Final = "/?"
"""Part of the name of a branch that was started in a way that the patches do not detect."""


def name_of(function: Any, which: str) -> str:
    """The `__name__` or the `__qualname__` of *function*. The `__getattr__` of a proxy is not asked."""
    try:
        name = object.__getattribute__(function.__func__ if type(function) is MethodType else function, which)
    except AttributeError:
        return ""
    return name if type(name) is str else ""


def label_of(function: Any) -> str:
    """The label of a branch that runs *function*, or a coroutine."""
    return "/" + name_of(function, "__name__").replace(" ", "")


def is_call(coro: Any) -> bool:
    """Whether *coro* is what a method of `Job` has returned for a step or a wait."""
    code = getattr(coro, "cr_code", None)
    return code is StepFunction.run.__code__ or code is drive_async.__code__


def arguments_of(coro: Any) -> list[object]:
    """Return the arguments of a coroutine that has not started."""
    if getattr(coro, "cr_code", None) is StepFunction.run.__code__:
        return list(CALL_ARGUMENTS)
    frame = getattr(coro, "cr_frame", None)
    return [] if frame is None else list(frame.f_locals.values())


class BlindSpots:
    """The ways in which the order of a run's tasks may differ from earlier runs.

    Attributes:
        marks: The marks shared by tasks with different arguments, because they came from a set or a generator.
        sets: Whether a set from `asyncio.wait` may hold several tasks of a third-party factory, whose hashes are not
            deterministic.
    """

    marks: Collection[str] = ()
    sets = False

    @cached_property
    def races(self) -> set[object]:
        """The callbacks of `asyncio.wait` for which the first of two such tasks has finished. Each set then has one."""
        return set()


class TaskMarks:
    """Assigns marks to the tasks of one run."""

    def __init__(self, blind: BlindSpots) -> None:
        self._shared: set[str] = set()
        blind.marks = self._shared
        self._among: object = None
        self._by_id: dict[int, tuple[str, int]] = {}
        self._first: dict[str, list[int]] = {}

    def of(self, parent: Branch, coro: Any, among: Any) -> tuple[str, int]:
        """The mark of *coro*, and its ordinal. *among* is what *parent* has given to `as_completed`."""
        is_list = type(among) in (list, tuple)
        if among is not self._among or (is_list and id(coro) not in self._by_id):
            self._among, self._first = among, {}
            self._by_id = {id(one): _next(parent, one) for one in among if iscoroutine(one)} if is_list else {}
        if id(coro) in self._by_id:
            return self._by_id.pop(id(coro))
        mark, ordinal = _next(parent, coro)
        objects = [id(one) for one in arguments_of(coro) if type(one) not in (str, int, float, bytes)]
        if self._first.setdefault(label_of(coro) + mark, objects) != objects:
            self._shared.add(mark)
        return mark, ordinal


def _next(parent: Branch, coro: Any) -> tuple[str, int]:
    mark = mark_of(arguments_of(coro))
    return mark, parent.lineage.use(f" {label_of(coro)}{mark}")
