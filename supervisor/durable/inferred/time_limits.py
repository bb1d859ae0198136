"""Makes asyncio timeouts keep counting while the job waits, and have the same outcome in every replay.

Changes: the event loop's `call_at` or `call_later`. For timeouts that have expired before they start, also
`Timeout.reschedule`, and `wait_for` in every module that has imported it. `Timeout.__aexit__` is wrapped so that a
recorded timeout fires again, even if its block finishes sooner in the replay.

For: handlers that take a `Job` and are not strict.

Why: asyncio has no hook for its timeouts, and a timer does not outlive its run.

Without it: an asyncio timeout applies to one run only, and a replay does not know that it fired. Use `job.timeout`.
"""

from __future__ import annotations

import asyncio
import inspect
import sys
import time
from collections.abc import Callable, Coroutine
from functools import partial, wraps
from types import FunctionType, ModuleType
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
"""The callbacks with which asyncio ends a wait that has timed out."""
_WAKES: Final = "_set_result_unless_cancelled"
"""The callback with which asyncio ends a sleep."""
_MOST_ALARMS: Final = 64
_OTHER_LIMITS: Final = ("_timeout", "_on_timeout")
"""The timeout callbacks of anyio and async-timeout. The job keeps its worker for these, whoever set them."""
_OF_STATEMENTS: Final = ("psycopg.waiting", "supervisor.db.connections.link")
"""The modules that set a timer for every statement. These are not timeouts of a handler."""

patch = Patch(__name__)


def watch_time_limits(loop: asyncio.AbstractEventLoop) -> None:
    """Install the timeout patches on *loop*."""
    if _Timers in (type(loop.call_at), type(loop.call_later)) or not patch.on:
        return
    name = "call_at" if isinstance(loop, asyncio.BaseEventLoop) else "call_later"  # the other one calls this one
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
    """Wraps `call_at` or `call_later` of an event loop. *zero* returns the argument that means "now"."""

    def __init__(self, before: Callable[..., asyncio.TimerHandle], zero: Callable[[], float]) -> None:
        self._before = before
        self._zero = zero

    def __call__(self, *given: Any, **options: Any) -> Any:
        if len(given) < 2 or (type(given[1]) is FunctionType and given[1].__module__ in _OF_STATEMENTS):
            return self._before(*given, **options)
        if (branch := outside_of_steps()) is None or patch.broken or not isinstance(given[0], int | float):
            return self._before(*given, **options)
        when, callback, *args = given
        tree, seconds, now = branch.tree, max(0.0, when - self._zero()), time.monotonic()
        name, own = name_of(callback, "__name__"), by_application(branch)
        if name in _LIMITS and name_of(callback, "__module__").startswith("asyncio."):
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
    """Return the conductor, if earlier runs may have recorded events whose order still matters."""
    if tree.earlier is None:
        return None
    if tree.earlier.unknown:
        await tree.earlier.look()
    return tree.conductor if tree.conductor is not None and tree.conductor.orders else None


# ---- timeouts that have already expired when they start


def _watch_passed_limits() -> None:
    """Patch asyncio so that an already expired timeout also becomes a LoopTimer."""
    reschedule = asyncio.Timeout.reschedule

    @wraps(reschedule)
    def watched(limit: Any, when: float | None) -> None:
        reschedule(limit, when)
        if when is None or patch.broken or isinstance(limit._timeout_handler, LoopTimer):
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
        """Not a coroutine function, so that all other calls keep the stack that they would have unpatched."""
        has_passed = timeout is not None and timeout <= 0 and not patch.broken
        if has_passed and (branch := outside_of_steps()) and by_application(branch):
            return without_time(fut, timeout or 0)
        return before(fut, timeout)

    _mark_as_async(watched)
    for module in list(sys.modules.values()):  # also where it was imported by name
        if type(module) is ModuleType and vars(module).get("wait_for") is before:
            vars(module)["wait_for"] = watched


def _mark_as_async(function: Callable[..., Any]) -> None:
    """Make *function* look like a coroutine function, which `unittest.mock` checks."""
    if sys.version_info >= (3, 12):
        inspect.markcoroutinefunction(function)
    else:
        vars(function)["_is_coroutine"] = vars(asyncio.coroutines)["_is_coroutine"]


async def _had_time(awaited: Any) -> bool:
    """Return whether an earlier run may have had time left for *awaited*. If not, sequence the timeout first."""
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
    """Patch timeout blocks so that, on exit, they wait for a recorded timeout to fire again."""
    leave = asyncio.Timeout.__aexit__

    @wraps(leave)
    async def in_turn(limit: Any, kind: Any, error: Any, trace: Any) -> None:
        timer = None if patch.broken else limit._timeout_handler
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
