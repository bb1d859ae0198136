"""Notices the tasks, threads and timers that a handler starts.

    the event loop's task factory              a task becomes a branch
    the event loop's call_later or call_at     a time limit of asyncio becomes a LoopTimer
    ThreadPoolExecutor.submit, Thread.start    the work becomes a branch

Python has no hooks for the last three, so these methods are wrapped, when the first handler with a `Job` runs.

Always true: outside of such a handler each wrapper looks into one dict, and then does what it would do without this.
What the function of a step starts is part of that step, and no branch.

Elsewhere: the branches (branches/tree.py).
"""

from __future__ import annotations

import asyncio
import sys
import threading
import time
from collections.abc import Callable, Coroutine, Generator
from concurrent.futures import Future, ThreadPoolExecutor
from functools import cache, partial, wraps
from types import FrameType, MethodType
from typing import Any, Final, TypeVar

from supervisor.adapters.operation import drive_async
from supervisor.durable.branches.tree import follow, here, running
from supervisor.durable.inferred.branch_states import TIME_LIMITS
from supervisor.durable.inferred.busy_branches import Alarm
from supervisor.durable.inferred.libraries import is_library
from supervisor.durable.inferred.timers import LoopTimer
from supervisor.durable.inferred.tree import WatchedBranch, outside_of_steps
from supervisor.durable.journal.call import BranchEnd, Call
from supervisor.durable.journal.origin import mark_of
from supervisor.model.steps import Waiting, inside_step

T = TypeVar("T")

_WRAPPERS: Final = ("sentry_sdk", "opentelemetry")
_BETWEEN: Final = frozenset({"asyncio", "anyio", "concurrent", "contextlib", "threading", *_WRAPPERS})
"""Packages that start a task, a thread or a timer for their caller."""
_LIMITS: Final = frozenset({"_on_timeout", "_release_waiter", "_handle_timeout"})
"""The functions by which asyncio ends a wait whose time has passed."""
_WAKES: Final = "_set_result_unless_cancelled"
"""The one by which it ends a sleep."""
_MOST_ALARMS: Final = 64


def watch(loop: asyncio.AbstractEventLoop | None) -> None:
    """Watch threads from now on, and the tasks and timers of *loop*."""
    _watch_threads()
    if loop is None or type(factory := loop.get_task_factory()) is _Tasks:
        return
    loop.set_task_factory(_Tasks(factory))  # again, if the application has set a factory of its own since
    name = "call_at" if isinstance(loop, asyncio.BaseEventLoop) else "call_later"  # the other one calls this one
    if not isinstance(getattr(loop, name), _Timers):
        setattr(loop, name, _Timers(getattr(loop, name), loop.time if name == "call_at" else float))


def by_application(branch: WatchedBranch) -> bool:
    """Whether the application's code has called the wrapper that calls this."""
    frame: FrameType | None = sys._getframe(2)
    while frame is not None and _is_between(str(frame.f_globals.get("__name__"))):
        frame = frame.f_back
    if frame is None or frame.f_globals is globals():  # the branch itself is a function of such a package
        return branch.own
    return not is_library(frame.f_globals, branch.tree.package)


def _is_between(module: str) -> bool:
    return module.partition(".")[0] in _BETWEEN or module == TIME_LIMITS


# ---- tasks


class _BranchTask(asyncio.Task[Any]):
    """A task with a given hash. `asyncio.wait` returns sets, and handlers loop over them."""

    def __init__(self, fingerprint: int, coro: Any, **options: Any) -> None:
        self._fingerprint = fingerprint
        super().__init__(coro, **options)

    def __hash__(self) -> int:
        return self._fingerprint


class MessageTask(_BranchTask):
    """A task that is only a `job.receive`. It notes whether anybody has learned that it is done."""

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


class _Tasks:
    """A task factory around the one that the loop had before."""

    def __init__(self, before: Callable[..., Any] | None) -> None:
        self._before = before

    def __call__(self, loop: asyncio.AbstractEventLoop, coro: Any, **options: Any) -> asyncio.Future[Any]:
        parent = outside_of_steps()
        if parent is None or not asyncio.iscoroutine(coro):
            return self._make(loop, coro, options)
        arguments = _arguments(coro)
        mark = mark_of(arguments) if _in_any_order() else ""
        branch = parent.tree.notice(parent, coro, arguments, own=by_application(parent), mark=mark)
        branch.coroutine = coro
        followed: Any = _as_branch(branch, coro)
        followed.__qualname__ = getattr(coro, "__qualname__", "branch")
        key = here()
        del running[key]  # the earlier factory may be around another one of these
        try:
            task = branch.task = self._make(loop, followed, options, branch)
        except BaseException:
            parent.tree.ended(branch)
            raise
        finally:
            running[key] = parent
        task.add_done_callback(partial(_task_ended, branch, coro))
        return task

    def _make(
        self, loop: asyncio.AbstractEventLoop, coro: Any, options: dict[str, Any], branch: WatchedBranch | None = None
    ) -> asyncio.Task[Any]:
        if self._before is None and branch is not None and branch.own:
            asked = branch.tree.unawaited.get(id(branch.coroutine))
            kind = MessageTask if asked is not None and asked[0].kind == "message" else _BranchTask
            return kind(branch.fingerprint, coro, loop=loop, **options)
        if self._before is None:
            return asyncio.Task(coro, loop=loop, **options)
        task: asyncio.Task[Any] = self._before(loop, coro, **options)
        return task


def _in_any_order() -> bool:
    """Whether `as_completed` has called the task factory. It starts its coroutines in the order of a set."""
    frame: FrameType | None = sys._getframe(2)
    while frame is not None and str(frame.f_globals.get("__name__")).partition(".")[0] in _BETWEEN:
        if frame.f_code.co_qualname.startswith(("as_completed", "_AsCompletedIterator")):
            return True
        frame = frame.f_back
    return False


def _arguments(coro: Any) -> list[object]:
    frame = getattr(coro, "cr_frame", None)
    return [] if frame is None else list(frame.f_locals.values())


async def _as_branch(branch: WatchedBranch, coro: Coroutine[Any, Any, T]) -> T:
    key = here()
    running[key] = branch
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
    """Let the task of *branch* end at the same point of the journal in each run."""
    tree = branch.tree
    if not branch.has_ordered_end or getattr(branch.coroutine, "cr_code", None) is drive_async.__code__:
        return  # a task that is only a step ends when that is delivered
    if tree.earlier is not None and tree.earlier.unknown:
        await tree.earlier.look()
    if tree.conductor is None:
        tree.so_far().ends(branch, branch.callbacks)
    elif tree.conductor.orders:
        await follow(branch, tree.conductor.in_turn(BranchEnd(branch)))


def _task_ended(branch: WatchedBranch, coro: Coroutine[Any, Any, Any], task: asyncio.Task[Any]) -> None:
    tree = branch.tree
    tree.cancels += task.cancelled()
    tree.unawaited.pop(id(coro), None)
    coro.close()  # a task that is cancelled at once has not begun it
    tree.ended(branch)


# ---- timers


class _Timers:
    """Stands for `call_at` or `call_later` of an event loop. *zero* returns the argument that means "now"."""

    def __init__(self, before: Callable[..., asyncio.TimerHandle], zero: Callable[[], float]) -> None:
        self._before = before
        self._zero = zero

    def __call__(self, when: float, callback: Callable[..., Any], *args: Any, context: Any = None) -> Any:
        branch = outside_of_steps()
        if branch is None or not by_application(branch):
            return self._before(when, callback, *args, context=context)
        tree, seconds, now = branch.tree, max(0.0, when - self._zero()), time.monotonic()
        if getattr(callback, "__name__", "") in _LIMITS and callback.__module__.startswith("asyncio."):
            timer = LoopTimer(branch, seconds, partial(callback, *args))
            timer.set(self._before(when, timer.passed, context=context))
            return timer
        handle = self._before(when, callback, *args, context=context)
        tree.alarms.append(Alarm(now + seconds, handle, getattr(callback, "__name__", "") == _WAKES))
        if len(tree.alarms) % _MOST_ALARMS == 0:
            tree.alarms[:] = [one for one in tree.alarms if one.is_set(now)]
        return handle


# ---- threads


class _BranchFuture(Future[Any]):
    """For threads what `_BranchTask` is for tasks."""

    fingerprint: int

    def __hash__(self) -> int:
        return self.fingerprint


@cache
def _watch_threads() -> None:
    submit: Callable[..., Future[Any]] = ThreadPoolExecutor.submit
    start = threading.Thread.start

    @wraps(submit)
    def watched_submit(pool: ThreadPoolExecutor, function: Callable[..., Any], /, *args: Any, **options: Any) -> Any:
        if isinstance(step := inside_step.get(), Call):
            future = submit(pool, _in_step, step, partial(function, *args, **options))
            step.branch.tree.threads.add(future)
            future.add_done_callback(step.branch.tree.threads.discard)
            return future
        # A plain handler may have an event loop of its own, whose tasks are no branches.
        if (parent := outside_of_steps() or outside_of_steps(threading.get_ident())) is None:
            return submit(pool, function, *args, **options)
        branch = parent.tree.notice(parent, function, args, own=by_application(parent))
        branch.pool = pool
        work = branch.function = partial(function, *args, **options)
        try:
            future = branch.work = submit(pool, _in_thread, branch, work)
        except BaseException:
            parent.tree.ended(branch)
            raise
        if branch.own and type(future) is Future:
            vars(future)["fingerprint"], future.__class__ = branch.fingerprint, _BranchFuture
        future.add_done_callback(partial(_work_ended, branch))
        return future

    @wraps(start)
    def watched_start(thread: threading.Thread) -> None:
        parent = outside_of_steps()
        # Threads that a library starts, such as those of a pool, serve other jobs too.
        if parent is None or is_library(_starter(sys._getframe(1)).f_globals, parent.tree.package):
            return start(thread)
        target, args = getattr(thread, "_target", None), getattr(thread, "_args", ())
        branch = parent.tree.notice(parent, target, args, own=True)
        branch.function = thread.run if target is None else partial(target, *args)
        # It stays a bound method: other wrappers of `start`, such as Sentry's, call its `__func__` with the thread.
        thread.run = MethodType(partial(_thread_runs, branch, thread.run), thread)  # type: ignore[method-assign]
        try:
            return start(thread)
        except BaseException:
            del thread.run
            parent.tree.ended(branch)
            raise

    ThreadPoolExecutor.submit = watched_submit  # type: ignore[assignment, method-assign]
    threading.Thread.start = watched_start  # type: ignore[assignment, method-assign]


def _starter(frame: FrameType) -> FrameType:
    """The caller of `Thread.start`, past the wrappers of other packages."""
    while frame.f_back is not None and str(frame.f_globals.get("__name__")).startswith(_WRAPPERS):
        frame = frame.f_back
    return frame


def _in_step(step: Call, work: Callable[[], T]) -> T:
    outer = inside_step.set(step)
    try:
        return work()
    finally:
        inside_step.reset(outer)


def _in_thread(branch: WatchedBranch, work: Callable[[], T]) -> T:
    key = branch.thread = threading.get_ident()
    running[key] = branch
    try:
        return work()
    except Exception as error:
        branch.error = error
        raise
    finally:
        try:
            _thread_in_turn(branch)
        finally:
            del running[key]


def _thread_in_turn(branch: WatchedBranch) -> None:
    """Do what `_in_turn` does, in a thread. A task that awaits a thread without steps has a place itself."""
    tree = branch.tree
    if not branch.has_ordered_end or not (branch.durable or (branch.parent and branch.parent.task is None)):
        return
    if tree.earlier is not None and tree.earlier.unknown:
        tree.earlier.look_in_thread()
    if tree.conductor is None:
        tree.so_far().ends(branch, branch.callbacks)
    elif tree.conductor.orders:
        tree.conductor.finish(tree.conductor.in_turn(BranchEnd(branch)))


def _work_ended(branch: WatchedBranch, future: Future[Any]) -> None:
    branch.tree.ended(branch)


def _thread_runs(branch: WatchedBranch, run: Callable[[], None], thread: threading.Thread) -> None:
    try:
        _in_thread(branch, run)
    except (Waiting, asyncio.CancelledError):
        pass  # the run ends, and Python would print this as the thread's error
    finally:
        del thread.run
        branch.tree.ended(branch)
