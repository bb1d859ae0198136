"""Registers as a branch each thread that a handler starts, and each function that it submits to a thread pool.

Changes: `Thread.start` and `ThreadPoolExecutor.submit`. A branch's future is an instance of a subclass with a
deterministic hash. The stack is inspected to see who started the thread.

For: handlers that take a `Job` and are not strict.

Why: a replay must know which thread recorded which step, and Python has no hook for the start of a thread.

Without it: a step in such a thread is rejected, as in a strict handler.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial, wraps
from types import MethodType
from typing import Any, TypeVar

from supervisor.durable.branches.tree import running
from supervisor.durable.inferred.callers import by_application, starts_for_library
from supervisor.durable.inferred.holds import BranchEnd
from supervisor.durable.inferred.tree import WatchedBranch, as_handler, outside_of_steps
from supervisor.durable.journal.call import Call
from supervisor.model.steps import Waiting, inside_step
from supervisor.patches import Patch

T = TypeVar("T")

patch = Patch(__name__)


class _BranchFuture(Future[Any]):
    """A future with a deterministic hash, like `_BranchTask` in branch_tasks.py."""

    fingerprint: int

    def __hash__(self) -> int:
        return self.fingerprint


def watch_threads() -> None:
    """Install the thread patches."""
    if not patch.apply():
        return
    submit: Callable[..., Future[Any]] = ThreadPoolExecutor.submit
    start = threading.Thread.start

    @wraps(submit)
    def watched_submit(pool: ThreadPoolExecutor, function: Any, /, *args: Any, **options: Any) -> Any:
        if not running or patch.broken or not callable(function):
            return submit(pool, function, *args, **options)
        if isinstance(step := inside_step.get(), Call) and type(step.branch) is WatchedBranch:
            future = submit(pool, _in_step, step, partial(function, *args, **options))
            step.branch.tree.threads[future] = step
            future.add_done_callback(step.branch.tree.threads.pop)
            return future
        # A synchronous handler may run its own event loop, whose tasks are not branches.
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
        if parent is None or patch.broken or thread.ident is not None or starts_for_library(parent.tree.package):
            return start(thread)
        target, args = getattr(thread, "_target", None), getattr(thread, "_args", ())
        args = args if type(args) in (tuple, list) else ()  # an iterator can be read only once
        branch = parent.tree.notice(parent, target, args, own=True)
        branch.function = partial(target, *args) if callable(target) else thread.run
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


@patch.probe
async def _notices_threads() -> bool:
    found: list[bool] = []

    def look(after: Callable[[], object]) -> None:
        after()
        found.append(outside_of_steps() is not None)

    # One submission, and no wait for the pool: with gevent's queues, nothing can wake its idle thread.
    pool = ThreadPoolExecutor(1)
    with as_handler():
        (thread := threading.Thread(target=look, args=[object])).start()
        looked = pool.submit(look, thread.join)
    pool.shutdown(wait=False)
    await asyncio.wrap_future(looked)
    return found == [True, True]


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
    """Make the thread finish in sequence. For a thread without steps, the task that awaits it is sequenced instead."""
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
