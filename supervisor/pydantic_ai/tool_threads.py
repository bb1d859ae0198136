"""Admits synchronous tools to AnyIO's threads, in which Pydantic AI runs them.

Tools wait here instead of in AnyIO's queue. So a tool that has not started can still be cancelled, and a thread that is
added for one job is not taken by another.

Always true: no thread is added if the application has set its own limit or executor.

Elsewhere: when a call gets a thread of its own (runtime/blocking_calls.py).
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

from anyio import CapacityLimiter
from anyio.lowlevel import RunVar
from anyio.to_thread import current_default_thread_limiter

from supervisor.runtime import log
from supervisor.runtime.blocking_calls import CHECK_EVERY_S, ThreadWait, runs_with_own_thread

_ANYIO_THREADS: Final = 40
_MAX_IDLE_CHECKS: Final = 3
"""If AnyIO has free threads at this many checks in a row, the admitted tools run in the application's executor."""


class _ToolThreads:
    def __init__(self) -> None:
        self._threads = current_default_thread_limiter()
        self._admitted = CapacityLimiter(self._threads.total_tokens)
        self._added = self._finished = 0

    @asynccontextmanager
    async def admit(self) -> AsyncIterator[None]:
        run, ticket = log.owner(), object()
        self._admitted.total_tokens = max(1, self._threads.total_tokens - self._added)
        turn = asyncio.Task(self._admitted.acquire_on_behalf_of(ticket))  # bypass the task factory: it is no branch
        has_own_thread = False
        try:
            has_own_thread = await self._needs_own_thread(turn, run)
            turn.cancel()
            if has_own_thread:
                runs_with_own_thread.add(run)
                self._add_threads(1)
            yield
        finally:
            if has_own_thread:
                runs_with_own_thread.discard(run)
                self._add_threads(-1)
            if not turn.cancel() and not turn.cancelled():
                self._admitted.release_on_behalf_of(ticket)
                self._finished += 1

    async def _needs_own_thread(self, turn: asyncio.Task[None], run: object) -> bool:
        """Wait until the tool may start, and return whether a thread must be added for it."""
        wait, idle_checks = ThreadWait(self._finished), 0
        while True:
            await asyncio.wait([turn], timeout=CHECK_EVERY_S)
            idle_checks = idle_checks + 1 if self._threads.available_tokens > self._added else 0
            if turn.done() or idle_checks == _MAX_IDLE_CHECKS:
                return False
            may_add = self._admitted.total_tokens == _ANYIO_THREADS and run not in runs_with_own_thread
            if may_add and not idle_checks and wait.needs_own_thread(self._finished, _ANYIO_THREADS):
                return True

    def _add_threads(self, count: int) -> None:
        self._added += count
        self._threads.total_tokens = max(1, self._threads.total_tokens + count)


_of_loop: Final[RunVar[_ToolThreads]] = RunVar("supervisor_tool_threads")


@asynccontextmanager
async def thread_for_tool() -> AsyncIterator[None]:
    """Wait until a thread is free. Call the tool inside the block."""
    if (threads := _of_loop.get(None)) is None:
        _of_loop.set(threads := _ToolThreads())
    async with threads.admit():
        yield
