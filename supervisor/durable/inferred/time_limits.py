"""Lets a time limit of asyncio count the waits of its job, and end in each run as it did in the first one.

Changes: the event loop's `call_at` or `call_later`. For limits whose time has passed before they begin, also
`Timeout.reschedule`, and `wait_for` in each module that has imported it. `Timeout.__aexit__` lets a limit fire again,
however soon its block ends this time.

For: handlers that take a `Job` and are not strict.

Why: asyncio has no hook for its time limits, and a timer does not outlive its run.

Without it: such a limit counts for one run, and a later run does not know that it has fired. Use `job.timeout`.
"""

from __future__ import annotations

import asyncio
import inspect
import sys
import time
from collections.abc import Callable, Coroutine
from functools import partial, wraps
from types import ModuleType
from typing import TYPE_CHECKING, Any, Final

from supervisor.durable.inferred.busy_branches import Alarm
from supervisor.durable.inferred.callers import by_application
from supervisor.durable.inferred.holds import AtLimit
from supervisor.durable.inferred.marks import name_of
from supervisor.durable.inferred.timers import LibraryTimer, LoopTimer, NoTime
from supervisor.durable.inferred.tree import WatchedTree, as_handler, outside_of_steps
from supervisor.patches import Patch

if TYPE_CHECKING:
    from supervisor.durable.inferred.conductor import InferredConductor

_SOON_S: Final = 1e-9
_LIMITS: Final = frozenset({"_on_timeout", "_release_waiter", "_handle_timeout"})
"""The functions by which asyncio ends a wait whose time has passed."""
_WAKES: Final = "_set_result_unless_cancelled"
"""The one by which it ends a sleep."""
_MOST_ALARMS: Final = 64
_OTHER_LIMITS: Final = ("_timeout", "_on_timeout")
"""Those of anyio and async-timeout. The job stays in its worker for these, whoever has set them."""

patch = Patch(__name__)


def watch_time_limits(loop: asyncio.AbstractEventLoop) -> None:
    """Notice the time limits on *loop* from now on."""
    name = "call_at" if isinstance(loop, asyncio.BaseEventLoop) else "call_later"  # the other one calls this one
    if isinstance(getattr(loop, name), _Timers) or not patch.on:
        return
    setattr(loop, name, _Timers(getattr(loop, name), loop.time if name == "call_at" else float))
    if patch.apply():
        _watch_passed_limits()
        _watch_ends()


@patch.probe
async def _notices_a_limit() -> bool:
    with as_handler() as tree:
        async with asyncio.timeout(60):
            await asyncio.sleep(0)
            return bool(tree.timers or tree.dormant)


class _Timers:
    """Stands for `call_at` or `call_later` of an event loop. *zero* returns the argument that means "now"."""

    def __init__(self, before: Callable[..., asyncio.TimerHandle], zero: Callable[[], float]) -> None:
        self._before = before
        self._zero = zero

    def __call__(self, *given: Any, **options: Any) -> Any:
        branch = outside_of_steps()
        if branch is None or len(given) < 2 or not isinstance(given[0], int | float):
            return self._before(*given, **options)
        when, callback, *args = given
        module = name_of(callback, "__module__")
        if module == "psycopg.waiting":  # each statement sets one, and it limits nothing
            return self._before(*given, **options)
        tree, seconds, now = branch.tree, max(0.0, when - self._zero()), time.monotonic()
        name, own = name_of(callback, "__name__"), by_application(branch)
        if name in _LIMITS and module.startswith("asyncio."):
            timer = (LoopTimer if own else LibraryTimer)(branch, seconds, partial(callback, *args))
            timer.set(self._before(when, timer.passed, **options))
            return timer
        handle = self._before(*given, **options)
        if own or (branch.own and name in _OTHER_LIMITS):
            tree.alarms.append(Alarm(now + seconds, handle, name == _WAKES))
            if len(tree.alarms) % _MOST_ALARMS == 0:
                tree.alarms[:] = [one for one in tree.alarms if one.is_set(now)]
        return handle


async def _of_later_run(tree: WatchedTree) -> InferredConductor | None:
    """The conductor, if earlier runs may have stored something whose order still matters."""
    if tree.earlier is None:
        return None
    if tree.earlier.unknown:
        await tree.earlier.look()
    return tree.conductor if tree.conductor is not None and tree.conductor.orders else None


# ---- limits that begin without time


def _watch_passed_limits() -> None:
    """Make a LoopTimer of such a limit from now on."""
    reschedule = asyncio.Timeout.reschedule

    @wraps(reschedule)
    def watched(limit: Any, when: float | None) -> None:
        reschedule(limit, when)
        if when is None or isinstance(limit._timeout_handler, LoopTimer):
            return
        if (branch := outside_of_steps()) is not None:
            kind = LoopTimer if by_application(branch) else LibraryTimer
            limit._timeout_handler.cancel()
            timer = limit._timeout_handler = kind(branch, 0.0, limit._on_timeout)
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


def _watch_ends() -> None:
    """Let blocks wait for their time limits from now on."""
    leave = asyncio.Timeout.__aexit__

    @wraps(leave)
    async def in_turn(limit: Any, kind: Any, error: Any, trace: Any) -> None:
        timer = limit._timeout_handler
        if isinstance(timer, LoopTimer) and timer.is_awake and error is None and not timer.delivered:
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
