"""Infers whether a branch is idle, meaning that only the journal or another branch of its run can wake it.

A branch is idle ("rests") inside a step or a wait, or while it waits for other branches: for them to finish, or at a
lock, an event or a queue. It is busy while it computes, sleeps, or waits for the network or another job. Python does
not report what a task or thread is waiting for, so this module reads the stack.

Changes: nothing. It reads the stacks of branches, their bytecode, and private fields of futures, locks and pools.

For: handlers that use steps and are not strict.

Why: a job can release its worker only when all of its branches are waiting.

Without it: a branch that waits at a lock, a queue or a task group counts as busy, and keeps its job on the worker for
up to ten minutes.

Always true: a branch counts as busy unless it is known to be idle. Erring this way only keeps a job on its worker for a
while, whereas the opposite error would abandon a branch.

Elsewhere: what happens when all branches are idle (branches/progress.py).
"""

from __future__ import annotations

import asyncio
import dis
import gc
import inspect
import threading
from collections import Counter
from collections.abc import Iterator
from functools import cached_property, lru_cache
from itertools import pairwise, takewhile
from types import CodeType, FrameType, FunctionType, MethodType
from typing import Any, Final

from supervisor.durable.branches.tree import Branch, Tree, lineages_of
from supervisor.patches import Patch
from supervisor.patches.stacks import awaited_chain, coroutine_frames, current_frames, frame_of, stack_of, variables_of
from supervisor.runtime.libraries import is_library

_TIME_LIMITS: Final = "supervisor.durable.inferred.time_limits"
_LOCKS: Final = "supervisor.durable.inferred.locks"
_MEETINGS: Final = {
    "asyncio.locks": ("",),
    _LOCKS: ("",),
    _TIME_LIMITS: ("",),
    "asyncio.queues": ("",),
    "asyncio.taskgroups": ("",),
    "asyncio.tasks": ("_wait", "wait", "_cancel_and_wait", "as_completed", "_AsCompletedIterator"),
    "anyio": ("Event", "Lock", "Semaphore", "Condition", "TaskGroup", "TaskHandle", "MemoryObject", "UnreliableObject"),
}
"""The functions in which tasks wait for each other, as name prefixes by module or package."""
_AMONG_THEMSELVES: Final = ("pydantic_ai", "pydantic_graph")
"""Libraries whose tasks wait only for each other in those functions. Other libraries also wait for the network."""
_AT_FUTURES: Final = ("pydantic_ai._agent_graph",)
"""Modules that await a bare future only if another task of theirs completes it."""
_IN_THREAD: Final = "run_sync_in_worker_thread"
_TURNS: Final = ("Lock.acquire", "Semaphore.acquire")


patch = Patch(__name__)


class BranchStates:
    """A snapshot of the state of a run's branches. Use it on the event loop, and do not keep it across an `await`."""

    def __init__(self, tree: Tree) -> None:
        self._tree = tree
        self._looks = patch.on

    @cached_property
    def _all(self) -> list[Branch]:
        return [one for one in (self._tree.root, *list(self._tree.others)) if not one.ended]

    def busy(self) -> Iterator[Branch]:
        """Yield the branches that are not idle, excluding the background work of libraries."""
        for branch in self._all:
            if not branch.background and not self.rests(branch) and (branch.own or branch.is_awaited):
                yield branch

    def rests(self, branch: Branch) -> bool:
        """Return whether *branch* is idle."""
        if branch.task is None:
            return branch.call is not None or self._thread_rests(branch)
        if branch.awaits is None or branch.awaits.done():
            return False
        return branch.call is not None or self._task_rests(branch)

    def awaits_busy_threads(self, branch: Branch) -> bool:
        """Return whether the task *branch* waits only for threads outside any call, whose ends may be unsequenced."""
        threads = [one for one in self._all if one.parent is branch and one.pool is not None]
        if not threads or any(one.call is not None for one in threads) or not self._of_the_run(branch.awaits):
            return False
        awaited = getattr(branch.awaits, "_children", [branch.awaits])
        return not any(isinstance(one, asyncio.Task) and not one.done() for one in awaited)

    def may_look(self, branch: Branch) -> bool:
        """Return whether *branch* can resume on its own. Cheaper than `rests`, as it ignores what a task awaits."""
        if branch.task is None or branch.call is not None:
            return not self.rests(branch)
        if branch.awaits is None or isinstance(branch.awaits, asyncio.Task) or hasattr(branch.awaits, "_children"):
            return False
        stack = self._stack(branch)
        if not stack or _is_in_thread(stack):
            return False
        return not _is_meeting(stack[-1]) and not self._of_the_run(branch.awaits)

    def condition_of(self, branch: Branch) -> tuple[threading.Condition, Any] | None:
        """Return the condition on which the thread *branch* waits without a timeout, and its waiter lock."""
        frame = self._frames.get(branch.thread or 0)
        if branch.task is not None or branch.call is not None or frame is None or not self._thread_rests(branch):
            return None
        return (variables_of(frame)["self"], variables_of(frame)["waiter"]) if frame.f_code.co_name == "wait" else None

    def leading_to(self, name: str) -> Branch | None:
        """Return the branch *name*, or else the ancestor that is going to start it."""
        return next(filter(None, map(self._tree.holder, lineages_of(name))), None)

    def queued(self, name: str, *, for_items: bool = True) -> bool:
        """Return whether the branch *name*, or the ancestor that will start it, is queued for a lock or a pool.

        Args:
            for_items: Whether waiting at a queue counts too.
        """
        branch = self.leading_to(name)
        if branch is None or branch.call is not None:
            return False
        if branch.pool is not None and branch.thread is None:
            return True
        places = (*_TURNS, "Queue.get") if for_items else _TURNS
        return self.at_plain_lock(branch) or any(one.f_code.co_qualname in places for one in self._stack(branch)[-3:])

    def at_plain_lock(self, branch: Branch) -> bool:
        """Guess whether the thread *branch* is waiting for a `threading.Lock`, which has no frame and no owner."""
        frame = self._frames.get(branch.thread or 0) if branch.task is None and branch.call is None else None
        if frame is None or is_library(frame.f_globals, self._tree.package):
            return False
        return frame.f_lasti in _lock_calls(frame.f_code)

    def goes_to_lock(self, branch: Branch) -> bool:
        """Return whether the thread *branch* has requested a lock, but neither holds it nor is blocked on it yet."""
        wrapped = any(one.f_globals.get("__name__") == _LOCKS for one in self._stack(branch))
        return wrapped and not self.rests(branch)

    def has_literal(self, branch: Branch, text: str) -> bool:
        """Return whether *text* is a literal in the code that *branch* is running, and so not derived from an item."""
        return any(text in frame.f_code.co_consts for frame in self._stack(branch))

    def others_have_literal(self, branch: Branch, text: str) -> bool:
        """Return whether `has_literal` is true for any branch other than *branch*."""
        return any(one.own and one is not branch and self.has_literal(one, text) for one in self._all)

    def sleeps(self, branch: Branch) -> bool:
        """Whether *branch* may be asleep. A thread does not show that, because `time.sleep` has no frame."""
        stack = self._stack(branch)
        if branch.task is None:
            return branch.pool is None
        return bool(stack) and stack[-1].f_code is asyncio.sleep.__code__

    def where(self, branch: Branch) -> str:
        """Return the file and line of application code that *branch* is executing."""
        stack = self._stack(branch)
        own = [frame for frame in stack if not is_library(frame.f_globals, self._tree.package)] or stack
        return f"{own[-1].f_code.co_filename}:{own[-1].f_lineno}" if own else branch.lineage.name

    def _stack(self, branch: Branch) -> list[FrameType]:
        """The frames of *branch*, the innermost last."""
        if branch.task is not None and self._looks:
            return coroutine_frames(branch.coroutine)
        innermost = self._frames.get(branch.thread or 0)
        return [frame for frame, _ in stack_of(innermost)] if innermost else []

    # ---- tasks

    def _task_rests(self, branch: Branch) -> bool:
        if self._of_the_run(branch.awaits):
            return True
        stack = self._stack(branch)
        if stack and stack[-1].f_globals.get("__name__") in _AT_FUTURES:
            return True
        if _is_in_thread(stack):  # anyio has threads of its own
            return self._lent_threads <= sum(one.is_stranger for one in self._all)
        if not stack or not _is_meeting(stack[-1]):
            return False
        name, local = stack[-1].f_code.co_qualname, variables_of(stack[-1])
        for_tasks = name in ("_wait", "wait_for", "_cancel_and_wait")
        waited = (local["fs"] if name == "_wait" else [local["fut"]]) if for_tasks else ()
        done = [one for one in waited if one.done()]
        is_unnoticed = local.get("counter", 1) > len(waited) - len(done)  # `_wait` counts those that it still expects
        if is_unnoticed and not all(isinstance(one, asyncio.Task) for one in done):
            return False  # the callback that wakes it is already scheduled
        if for_tasks and all(one.done() or self._of_the_run(one) for one in waited):
            return True
        caller = _caller(stack)
        if caller is not None and is_library(caller.f_globals, self._tree.package):
            return str(caller.f_globals["__name__"]).partition(".")[0] in _AMONG_THEMSELVES
        if name in _TURNS:  # other jobs may share it
            return id(local["self"]) in self._held
        return not for_tasks

    def _of_the_run(self, future: Any) -> bool:
        """Whether only branches can complete *future*."""
        if isinstance(future, asyncio.Task):
            return future in self._tasks
        if (children := getattr(future, "_children", None)) is not None:
            open_ = [one for one in children if not one.done()]
            return bool(open_) and all(self._of_the_run(one) for one in open_)
        for callback, _ in getattr(future, "_callbacks", None) or ():
            name = getattr(callback, "__qualname__", "")
            if name.startswith("shield.") and (inner := inspect.getclosurevars(callback).nonlocals.get("inner")):
                return not inner.done() and self._of_the_run(inner)
            if name.startswith("_chain_future."):  # run_in_executor
                work = inspect.getclosurevars(callback).nonlocals.get("source")
                return any(one.work is work for one in self._all if one.pool is not None)
        return False

    @cached_property
    def _tasks(self) -> set[asyncio.Task[Any]]:
        return {one.task for one in self._all if one.task is not None}

    @cached_property
    def _lent_threads(self) -> int:
        stacks = (self._stack(one) for one in self._all if one.task is not None and one.call is None)
        return sum(map(_is_in_thread, stacks))

    @cached_property
    def _held(self) -> set[int]:
        """The ids of objects that a branch has entered with `async with`, or that a task in a call may `release`."""
        found = [one for branch in self._all for link in awaited_chain(branch.coroutine) for one in _entered(link)]
        in_calls = (branch for branch in self._all if branch.call is not None and branch.task is not None)
        frames = (frame for branch in in_calls for frame in self._stack(branch))
        found += [one for frame in frames if "release" in frame.f_code.co_names for one in variables_of(frame).values()]
        return {id(getattr(one, "_lock", None) if type(one) is asyncio.Condition else one) for one in found}

    # ---- threads

    def _thread_rests(self, branch: Branch) -> bool:
        if branch.thread is None:  # it waits for a thread of its pool
            taken = self._pools[branch.pool]
            return branch.pool is not None and taken >= getattr(branch.pool, "_max_workers", taken + 1)
        frame = self._frames.get(branch.thread)
        if frame is None or frame.f_globals is not vars(threading) or branch.thread in self._tree.asking:
            return False
        name, local = frame.f_code.co_qualname, variables_of(frame)
        if local.get("timeout") not in (None, -1):
            return False
        if name == "Condition.wait":
            if any(one.f_code.co_qualname == "Thread.start" for one in self._stack(branch)[-3:]):
                return False  # the new thread will wake it, and on Python 3.11 has this thread's id until then
            return local.get("waiter") in local["self"]._waiters  # one that is notified has left this list
        return name in ("Thread.join", "Thread._wait_for_tstate_lock") and local["self"].ident in self._threads

    @cached_property
    def _frames(self) -> dict[int, FrameType]:
        return current_frames() if self._looks else {}

    @cached_property
    def _threads(self) -> set[int | None]:
        return {one.thread for one in self._all}

    @cached_property
    def _pools(self) -> Counter[Any]:
        return Counter(one.pool for one in self._all if one.thread is not None)


def awaits_thread(coroutine: Any) -> bool:
    """Whether the suspended *coroutine* waits for a thread of anyio."""
    return any((frame := frame_of(link)) and frame.f_code.co_name == _IN_THREAD for link in awaited_chain(coroutine))


def _is_in_thread(stack: list[FrameType]) -> bool:
    """Whether a task with this *stack* waits for a thread of anyio, directly or through `asyncio.wait`."""
    return (caller := _caller(stack)) is not None and caller.f_code.co_name == _IN_THREAD


def _caller(stack: list[FrameType]) -> FrameType | None:
    """The innermost frame that is not part of a wait for other tasks."""
    return next((frame for frame in reversed(stack) if not _is_meeting(frame)), None)


def _is_meeting(frame: FrameType) -> bool:
    module = str(frame.f_globals.get("__name__"))
    starts = _MEETINGS.get(module) or _MEETINGS.get(module.partition(".")[0], ())
    return frame.f_code.co_qualname.startswith(starts)


@lru_cache(256)
def _lock_calls(code: CodeType) -> frozenset[int]:
    """The offsets in *code* at which it enters a `with` block, or calls `acquire()`."""
    steps = [one for one in dis.get_instructions(code) if one.opname not in ("EXTENDED_ARG", "PUSH_NULL")]
    found = {one.offset for one in steps if one.opname == "BEFORE_WITH"}
    for index, one in enumerate(steps):
        if one.opname == "LOAD_SPECIAL":  # since Python 3.14
            loads = one.argrepr == "__enter__"
        else:
            loads = one.opname in ("LOAD_METHOD", "LOAD_ATTR") and one.argval == "acquire"
        if loads:
            calls = takewhile(lambda after: after.opname in ("PRECALL", "CALL"), steps[index + 1 : index + 3])
            found.update(call.offset for call in calls)
    return frozenset(found)


def _entered(link: Any) -> Iterator[Any]:
    """Yield the objects that the coroutine *link* has entered with `async with`. Their `__aexit__` is on its stack."""
    if (frame := frame_of(link)) is None:
        return
    found = [
        one.__self__ if type(one) is MethodType else after  # since Python 3.14, the object follows the function
        for one, after in pairwise([*gc.get_referents(link), *gc.get_referents(frame), None])
        if type(one) in (MethodType, FunctionType) and getattr(one, "__name__", "") == "__aexit__"
    ]
    inner = frame_of(getattr(link, "cr_await", None))
    entering = inner.f_locals.get("self") if inner is not None and inner.f_code.co_name == "__aenter__" else None
    yield from (one for one in found if one is not entering)


@patch.probe
async def _knows_a_wait() -> bool:
    task = asyncio.Task((event := asyncio.Event()).wait())
    await asyncio.sleep(0)
    frames = coroutine_frames(task.get_coro())
    event.set()
    await task
    return bool(frames) and _is_meeting(frames[-1])
