"""Reads where a run is: the stack of its handler, and those of the tasks and threads that work for it.

    a task     works for the run if it has the run's context variables
    a thread   if it has the run's mark, is a branch, was given the run's context, or is waited for by one of these

Always true: it only reads, and any thread may call it while the event loop runs or is blocked.

Elsewhere: who asks (stack_answers.py, `Run.stop`); if C code holds the interpreter (parent/workers/stack_reader.py).
"""

from __future__ import annotations

import asyncio
import gc
import inspect
import time
import traceback
import weakref
from collections.abc import Iterator
from concurrent.futures import Future
from contextvars import Context
from functools import partial
from types import FrameType
from typing import TYPE_CHECKING, Any, Final

from supervisor.durable.branches.tree import running
from supervisor.durable.inferred.branch_states import coroutine_frames, current_frames
from supervisor.model.stacks import Position, Stack, for_error, gathered
from supervisor.runtime import log
from supervisor.wire.stack_marks import mark_of

if TYPE_CHECKING:
    from supervisor.worker.run import Run

_WAITING_FOR_THREADS: Final = ("concurrent.futures._base", "threading")
_POOLS: Final = ("concurrent.futures.thread", "anyio._backends._asyncio")
_OUTER_FRAMES: Final = 6
_CENSUS_LASTS_S: Final = 0.05

logger = log.get_logger("worker")


class _Thread:
    """A thread at one moment: its positions, and what shows whom it works for."""

    def __init__(self, ident: int, innermost: FrameType) -> None:
        walked = list(traceback.walk_stack(innermost))[::-1]
        self.positions = [_position(frame, line) for frame, line in walked]
        self.ident = ident
        self.mark = next((mark for *_, name in self.positions if (mark := mark_of(name)) is not None), None)
        self.owner = 0
        """The id of the run whose context it was given."""
        self.work = 0
        """The id of the future that a pool completes with its result."""
        self.awaits = {one for frame, _ in walked[-_OUTER_FRAMES:] for one in _waited_for_in(frame)}
        for frame, _ in walked[:_OUTER_FRAMES]:
            if frame.f_globals.get("__name__") in _POOLS and frame.f_code.co_name == "run":
                local = frame.f_locals
                item = local.get("self")
                function = getattr(item, "fn", None) or getattr(item, "task", (None,))[0]  # `task` since Python 3.14
                function = function.func if isinstance(function, partial) else function
                context = local.get("context", getattr(function, "__self__", None))
                if isinstance(context, Context):
                    self.owner = id(log.owner_in(context))
                if isinstance(work := getattr(item, "future", None), Future):
                    self.work = id(work)


class _Census:
    """The threads and tasks of the process. Many jobs may time out at once, and they share one."""

    def __init__(self, loop: asyncio.AbstractEventLoop | None) -> None:
        self.loop = loop
        self.threads = [_Thread(*one) for one in current_frames().items()]
        self.tasks: dict[int, list[weakref.ref[asyncio.Task[Any]]]] = {}
        for task in asyncio.all_tasks(loop) if loop is not None else ():
            context = next((one for one in gc.get_referents(task) if type(one) is Context), None)
            if context is not None:
                self.tasks.setdefault(id(log.owner_in(context)), []).append(weakref.ref(task))
        self.taken_at = time.monotonic()


_census: _Census | None = None


def stacks_of(run: Run, loop: asyncio.AbstractEventLoop | None, *, since: float) -> list[Stack]:
    """Where *run* is. What is read of threads is not older than *since* (monotonic)."""
    global _census
    run = run if run.together is None else run.together[0]
    census = _census
    if census is None or census.loop is not loop or census.taken_at < max(since, run.started):
        census = _census = _Census(loop)
    tasks = [task for one in census.tasks.get(id(run), ()) if (task := one()) is not None and not task.done()]
    found = [
        ("handler" if task in (run.task, run.inner) else "task", _of_task(task))
        for task in sorted(tasks, key=lambda task: task not in (run.task, run.inner))
    ]
    awaited = {one for task in tasks for one in _work_behind(getattr(task, "_fut_waiter", None))}
    others = []
    for thread in census.threads:
        if thread.mark != run.mark:
            others += [thread] if thread.mark is None else []
        elif run.task is None and run.inner is None:
            found.insert(0, ("handler", thread.positions))
            awaited |= thread.awaits
    while own := [thread for thread in others if _works_for(thread, run, awaited)]:
        found += [("thread", thread.positions) for thread in own]
        awaited.update(*(thread.awaits for thread in own))
        others = [thread for thread in others if thread not in own]
    return gathered(found)


def last_stack(run: Run) -> str:
    """Where *run* is, for its error. It never raises: the run must stop, whatever its objects do when they are read."""
    try:
        loop = asyncio._get_running_loop()
        in_handler = loop is None or asyncio.current_task(loop) is not None
        return for_error(stacks_of(run, loop, since=time.monotonic() - (0 if in_handler else _CENSUS_LASTS_S)))
    except Exception as error:
        logger.warning("job.stack_unread", **run.log_fields(), reason=repr(error), did="stops it without its stack")
        return ""


def _works_for(thread: _Thread, run: Run, awaited: set[int]) -> bool:
    branch = running.get(thread.ident)
    of_job = branch is not None and branch.tree.job_id == run.job.id
    return of_job or thread.owner == id(run) or thread.work in awaited or thread.ident in awaited


def _position(frame: FrameType, line: int | None) -> Position:
    return frame.f_code.co_filename, line or frame.f_code.co_firstlineno, frame.f_code.co_name


def _of_task(task: asyncio.Task[Any]) -> list[Position]:
    """A task that runs at this moment has its frames in its thread, and a suspended one in its coroutines."""
    frames = coroutine_frames(task.get_coro())
    if getattr(task.get_coro(), "cr_running", False):
        for innermost in current_frames().values():
            walked = list(traceback.walk_stack(innermost))[::-1]
            if (start := next((at for at, (one, _) in enumerate(walked) if one in frames[:1]), None)) is not None:
                return [_position(*one) for one in walked[start:]]
    if (branch := running.get(task)) is not None:  # it is driven by hand, so no coroutine names it as awaited
        frames += [one for one in coroutine_frames(branch.coroutine) if one not in frames]
    return [_position(frame, frame.f_lineno) for frame in frames]


def _work_behind(future: Any) -> Iterator[int]:
    """The ids of the futures of pools whose end the *future* of an event loop waits for."""
    for child in getattr(future, "_children", ()):
        yield from _work_behind(child)
    for callback, _ in getattr(future, "_callbacks", None) or ():
        name = getattr(callback, "__qualname__", "")
        if name.startswith("shield.") and (inner := inspect.getclosurevars(callback).nonlocals.get("inner")):
            yield from _work_behind(inner) if inner is not future else ()
        elif name.startswith("_chain_future.") and (work := inspect.getclosurevars(callback).nonlocals.get("source")):
            yield id(work)


def _waited_for_in(frame: FrameType) -> Iterator[int]:
    """The ids of the futures, and the numbers of the threads, for which *frame* waits."""
    if frame.f_globals.get("__name__") not in _WAITING_FOR_THREADS:
        return
    name = frame.f_code.co_name
    if name == "join":
        yield frame.f_locals["self"].ident
    elif name in ("result", "exception"):
        yield id(frame.f_locals.get("self") or frame)
    elif name in ("wait", "as_completed", "result_iterator"):
        futures = frame.f_locals.get("fs")
        yield from map(id, list(futures)) if isinstance(futures, list | set) else ()
