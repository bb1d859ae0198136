"""Runs an `async def` test on a clock that jumps to the next timer, so that a lease of 30 seconds takes no time.

`time.monotonic` and the timers of asyncio read that clock, so the test may assert exact times on a busy machine. It
cannot wait for sockets or threads: give the code under test a fake link or broker.
"""

import asyncio
import functools
import selectors
import time
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager
from typing import Any, Final

import pytest

_TURN_S: Final = 1e-6  # each turn of the loop takes this long, so that a wait for a rounding error ends


class _Clock(selectors.SelectSelector):
    """Lets the time pass for which the event loop would have slept."""

    def __init__(self) -> None:
        super().__init__()
        self.now = time.monotonic()

    def select(self, timeout: float | None = None) -> list[Any]:
        assert timeout is not None, "every task waits, and no timer is set"
        self.now += timeout + _TURN_S
        return []


class _Loop(asyncio.SelectorEventLoop):
    def __init__(self, clock: _Clock) -> None:
        super().__init__(clock)
        self.clock = clock


def in_virtual_time(test: Callable[..., Coroutine[Any, Any, None]]) -> Callable[..., None]:
    """Decorate an `async def` test."""

    @functools.wraps(test)
    def run(**fixtures: Any) -> None:
        clock = _Clock()
        with pytest.MonkeyPatch.context() as patch, asyncio.Runner(loop_factory=lambda: _Loop(clock)) as runner:
            patch.setattr(time, "monotonic", lambda: clock.now)
            runner.run(test(**fixtures))

    return run


def stand_still(seconds: float) -> None:
    """Let *seconds* pass in which no task runs, as after SIGSTOP."""
    loop = asyncio.get_running_loop()
    assert isinstance(loop, _Loop)
    loop.clock.now += seconds


@asynccontextmanager
async def running(*works: Coroutine[Any, Any, object]) -> AsyncIterator[None]:
    """Run *works* as tasks during the block. An error in one of them fails the test."""
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(work) for work in works]
        yield
        for task in tasks:
            task.cancel()
