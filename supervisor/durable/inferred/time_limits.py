"""Lets a time limit of asyncio end in each run as it did in the first one, where the loop's timers do not see to that.

    Timeout.reschedule   sets no timer if the time has passed already
    wait_for             does the same, and does not even begin its coroutine
    Timeout.__aexit__    a limit that has fired in an earlier run fires again, however soon its block ends this time

The first two are what a later run does with a deadline that was ahead in an earlier one. Python has no hooks for any
of the three, so they are wrapped: the first two when the first async handler with a `Job` runs, the last one when the
first later run begins. `wait`, and `wait_for` before Python 3.12, need no care at their ends: they wait for tasks,
whose ends have their turns.

Elsewhere: the limit itself (timers.py); those that have time left (watch.py).
"""

from __future__ import annotations

import asyncio
import inspect
import sys
from collections.abc import Callable, Coroutine
from functools import cache, partial, wraps
from types import ModuleType
from typing import TYPE_CHECKING, Any, Final

from supervisor.durable.inferred.holds import AtLimit
from supervisor.durable.inferred.timers import LoopTimer, NoTime
from supervisor.durable.inferred.tree import WatchedTree, outside_of_steps
from supervisor.durable.inferred.watch import by_application

if TYPE_CHECKING:
    from supervisor.durable.inferred.conductor import InferredConductor

_SOON_S: Final = 1e-9


async def _of_later_run(tree: WatchedTree) -> InferredConductor | None:
    """The conductor, if earlier runs may have stored something whose order still matters."""
    if tree.earlier is None:
        return None
    if tree.earlier.unknown:
        await tree.earlier.look()
    return tree.conductor if tree.conductor is not None and tree.conductor.orders else None


# ---- limits that begin without time


@cache
def watch_passed_limits() -> None:
    """Make a LoopTimer of such a limit from now on."""
    reschedule = asyncio.Timeout.reschedule

    @wraps(reschedule)
    def watched(limit: Any, when: float | None) -> None:
        reschedule(limit, when)
        if when is None or type(limit._timeout_handler) is LoopTimer:
            return
        if (branch := outside_of_steps()) is not None and by_application(branch):
            limit._timeout_handler.cancel()
            timer = limit._timeout_handler = LoopTimer(branch, 0.0, limit._on_timeout)
            timer.set(asyncio.get_running_loop().call_soon(timer.passed))

    asyncio.Timeout.reschedule = watched  # type: ignore[method-assign, assignment]
    _watch_wait_for()


def _watch_wait_for() -> None:
    before = asyncio.wait_for

    @wraps(before)
    async def without_time(fut: Any, timeout: float) -> Any:
        try:
            timeout = _SOON_S if await _had_time(fut) else timeout
        except asyncio.CancelledError:
            asyncio.ensure_future(fut).cancel()
            raise
        return await before(fut, timeout)

    @wraps(before)
    def watched(fut: Any, timeout: float | None) -> Coroutine[Any, Any, Any]:
        """No coroutine itself: all other calls have the stack that they would have without it."""
        if timeout is not None and timeout <= 0 and (branch := outside_of_steps()) and by_application(branch):
            return without_time(fut, timeout)
        return before(fut, timeout)

    _mark_as_async(watched)
    for module in list(sys.modules.values()):  # also where it was imported by name
        if type(module) is ModuleType and vars(module).get("wait_for") is before:
            vars(module)["wait_for"] = watched


def _mark_as_async(function: Callable[..., Any]) -> None:
    """For `unittest.mock`, which asks."""
    if sys.version_info >= (3, 12):
        inspect.markcoroutinefunction(function)
    else:
        vars(function)["_is_coroutine"] = vars(asyncio.coroutines)["_is_coroutine"]


async def _had_time(awaited: Any) -> bool:
    """Whether an earlier run may have had time left for *awaited*. If not, this limit has had its turn on return."""
    if (branch := outside_of_steps()) is None:
        return False
    conductor = await _of_later_run(branch.tree)
    if conductor is not None and not conductor.loaded:
        await conductor.in_turn(AtLimit(branch))
    loop = asyncio.get_running_loop()
    over: asyncio.Future[None] = loop.create_future()
    timer = NoTime(branch, end := partial(_end, over))
    if conductor is not None and conductor.loaded and conductor.journal.may_have_had_time(timer):
        timer.uncount()
        return True
    if (future := awaited if asyncio.isfuture(awaited) else over).done():
        return False
    future.add_done_callback(end)
    timer.set(loop.call_soon(timer.passed))
    try:
        await over
    finally:
        timer.cancel()
        future.remove_done_callback(end)
    return False


def _end(over: asyncio.Future[None], _: object = None) -> None:
    if not over.done():
        over.set_result(None)


# ---- the end of a block


@cache
def watch_time_limits() -> None:
    """Let blocks wait for their time limits from now on."""
    leave = asyncio.Timeout.__aexit__

    @wraps(leave)
    async def in_turn(limit: Any, kind: Any, error: Any, trace: Any) -> None:
        timer = limit._timeout_handler
        if type(timer) is LoopTimer and error is None and not timer.delivered:
            try:
                await _until_decided(timer)
            except asyncio.CancelledError as cancelled:
                await leave(limit, type(cancelled), cancelled, cancelled.__traceback__)
                raise
        await leave(limit, kind, error, trace)

    asyncio.Timeout.__aexit__ = in_turn  # type: ignore[method-assign, assignment]


async def _until_decided(timer: LoopTimer) -> None:
    if (conductor := await _of_later_run(timer.branch.tree)) is None:
        return
    call = AtLimit(timer.branch, timer)
    if not conductor.loaded or conductor.journal.wanted is not None or call.is_late:
        await conductor.in_turn(call)
