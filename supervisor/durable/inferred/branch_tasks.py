"""Registers each task that a handler starts as a branch.

Changes: the event loop's task factory. An existing factory is still called, except for a task that consists only of a
`job.receive`. A branch's task is an instance of a subclass with a deterministic hash, and its coroutine is wrapped. The
stack is inspected to see who started the task.

For: handlers that take a `Job` and are not strict.

Why: a replay must know which task recorded which step, and must iterate over the sets from `asyncio.wait` in the same
order.

Without it: a step in such a task is rejected, as in a strict handler.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Generator
from functools import partial
from typing import Any, TypeVar, cast

from supervisor.durable.branches.tree import follow, running
from supervisor.durable.inferred.callers import as_completed_of, by_application
from supervisor.durable.inferred.holds import BranchEnd
from supervisor.durable.inferred.marks import arguments_of, is_call, name_of
from supervisor.durable.inferred.tree import WatchedBranch, as_handler, outside_of_steps
from supervisor.patches import Patch

T = TypeVar("T")

patch = Patch(__name__)


class _BranchTask(asyncio.Task[Any]):
    """A task with a deterministic hash, because `asyncio.wait` returns sets and handlers iterate over them."""

    def __init__(self, branch: WatchedBranch, coro: Any, **options: Any) -> None:
        self._fingerprint, self._given = branch.fingerprint, branch.coroutine
        super().__init__(coro, **options)

    def __hash__(self) -> int:
        return self._fingerprint

    def get_coro(self) -> Any:
        """Return the application's coroutine, or the wrapper while the end of the task awaits delivery."""
        return self._given if super().done() or getattr(self._given, "cr_frame", None) else super().get_coro()

    _coro = property(get_coro)  # `get_stack` and `repr` read this


class MessageTask(_BranchTask):
    """A task that consists only of a `job.receive`. It tracks whether anyone has observed its completion."""

    noticed = False

    def done(self) -> bool:
        """As in any task."""
        self.noticed = super().done()
        return self.noticed

    def result(self) -> Any:
        """As in any task."""
        self.done()
        return super().result()

    def add_done_callback(self, fn: Callable[[Any], object], /, **options: Any) -> None:
        """As in any task."""
        self.done()
        super().add_done_callback(fn, **options)

    def __await__(self) -> Generator[Any, None, Any]:
        self.done()
        return super().__await__()


def watch_tasks(loop: asyncio.AbstractEventLoop) -> None:
    """Install the task factory on *loop*. Call this again if the application may have set its own since."""
    factory: Any = loop.get_task_factory()
    if type(factory) is _Tasks or not patch.on:
        return
    patch.apply()
    eager = vars(asyncio).get("eager_task_factory")
    if eager is None or getattr(factory, "__code__", None) is not eager.__code__:
        loop.set_task_factory(_Tasks(factory))
        return
    # Keep it an asyncio eager factory: anyio recognizes those, and bypasses them for its own tasks.
    constructor = factory.__closure__[0].cell_contents
    if type(getattr(constructor, "__self__", None)) is not _Tasks:
        tasks = _Tasks(
            None if constructor is asyncio.Task else lambda on, coro, **more: constructor(coro, loop=on, **more)
        )
        loop.set_task_factory(vars(asyncio)["create_eager_task_factory"](tasks.construct))


@patch.probe
async def _notices_a_task() -> bool:
    async def is_branch() -> bool:
        return outside_of_steps() is not None

    with as_handler():
        return await asyncio.create_task(is_branch())


class _Tasks:
    """A task factory around the one that the loop had before."""

    def __init__(self, before: Callable[..., Any] | None) -> None:
        self._before = before
        self.only_for_branches = before is None
        """Whether the worker can bypass this factory when it creates the task of a job."""

    def construct(self, coro: Any, *, loop: asyncio.AbstractEventLoop, **options: Any) -> asyncio.Future[Any]:
        """Create a task, with the signature of `asyncio.Task`."""
        return self(loop, coro, **options)

    def __call__(self, loop: asyncio.AbstractEventLoop, coro: Any, **options: Any) -> asyncio.Future[Any]:
        parent = outside_of_steps()
        if parent is None or patch.broken or not asyncio.iscoroutine(coro):
            return self._make(loop, coro, options)
        if parent.starts is not None:  # a library's factory is sandwiched between two instances of this one
            return self._make(loop, coro, options, parent.starts)
        arguments, among = arguments_of(coro), as_completed_of()
        mark = ("", 0) if among is None else parent.tree.marks.of(parent, coro, among)
        branch = parent.starts = parent.tree.notice(parent, coro, arguments, own=by_application(parent), mark=mark)
        branch.coroutine = coro
        followed: Any = _as_branch(branch, coro)
        followed.__name__, followed.__qualname__ = name_of(coro, "__name__"), name_of(coro, "__qualname__")
        try:
            task = branch.task = self._make(loop, followed, options, branch)
        except BaseException:
            parent.tree.ended(branch)
            raise
        finally:
            parent.starts = None
        task.add_done_callback(partial(_task_ended, branch, coro))
        return task

    def _make(
        self, loop: asyncio.AbstractEventLoop, coro: Any, options: dict[str, Any], branch: WatchedBranch | None = None
    ) -> asyncio.Task[Any]:
        asked = branch.tree.unawaited.get(id(branch.coroutine)) if branch is not None and branch.own else None
        if branch is not None and asked is not None and asked[0].kind == "message":
            return MessageTask(branch, coro, loop=loop, **options)  # with any other task, a restart loses the message
        if self._before is not None:
            task: asyncio.Task[Any] = self._before(loop, coro, **options)
            return task
        if branch is None or not branch.own:
            return asyncio.Task(coro, loop=loop, **options)
        return _BranchTask(branch, coro, loop=loop, **options)


async def _as_branch(branch: WatchedBranch, coro: Coroutine[Any, Any, T]) -> T:
    key = branch.task = asyncio.current_task()  # an eager task begins before the factory has returned it
    assert key is not None
    running[key] = branch
    branch.lacks_hash = branch.own and not isinstance(key, _BranchTask)
    try:
        try:
            value = await follow(branch, coro)
        except Exception as error:
            branch.error = error
            await _in_turn(branch)
            branch.joins = frozenset(one for one in branch.callbacks if type(one) is not partial)  # not `_task_ended`
            raise
        await _in_turn(branch)
        return value
    finally:
        del running[key]


async def _in_turn(branch: WatchedBranch) -> None:
    """Make the task of *branch* finish at the same point in the journal in every run."""
    tree = branch.tree
    if branch.lacks_hash and not tree.blind.sets:
        _note_sets(branch)
    if not branch.has_ordered_end or is_call(branch.coroutine):
        return  # a task that is only a step ends when that is delivered
    if tree.earlier is not None and tree.earlier.unknown:
        await tree.earlier.look()
    if tree.conductor is None:
        tree.so_far().ends(branch, branch.callbacks)
    elif tree.conductor.orders:
        await follow(branch, tree.conductor.in_turn(BranchEnd(branch)))


def _note_sets(ending: WatchedBranch) -> None:
    blind = ending.tree.blind
    for wait in (one for one in ending.callbacks if name_of(one, "__qualname__").startswith("_wait.")):
        branches = cast("list[WatchedBranch]", list(ending.tree.others))
        blind.sets |= wait in blind.races or sum(wait in one.callbacks for one in branches) != 2
        blind.races.add(wait)


def _task_ended(branch: WatchedBranch, coro: Coroutine[Any, Any, Any], task: asyncio.Task[Any]) -> None:
    tree = branch.tree
    tree.upsets += task.cancelled()
    tree.unawaited.pop(id(coro), None)
    coro.close()  # a task that is cancelled at once has not begun it
    tree.ended(branch)
