"""Admits synchronous tools to AnyIO's threads, in which Pydantic AI runs them.

Tools wait here instead of in AnyIO's queue. So a tool that has not started can still be cancelled, or get a thread of
its own.

Always true: no thread is added if the application has set its own limit or executor.

Elsewhere: when a call gets a thread of its own (core/runtime/blocking_calls.py).
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, contextmanager, nullcontext
from typing import Final

from anyio import CapacityLimiter
from anyio.lowlevel import RunVar
from anyio.to_thread import current_default_thread_limiter
from pydantic_ai import Agent

from supervisor.core.runtime import log
from supervisor.core.runtime.blocking_calls import CHECK_EVERY_S, ThreadWait, runs_with_own_thread

_ANYIO_THREADS: Final = 40
_MAX_IDLE_CHECKS: Final = 3
"""If AnyIO has free threads at this many checks in a row, the admitted tools run in the application's executor."""


class _ToolThreads:
    def __init__(self) -> None:
        self._threads = current_default_thread_limiter()
        self._admitted = CapacityLimiter(self._threads.total_tokens)
        self._finished = 0

    @asynccontextmanager
    async def admit(self, on_thread_exit: Callable[[], object]) -> AsyncIterator[None]:
        run, ticket = log.owner(), object()
        self._admitted.total_tokens = max(1, self._threads.total_tokens)
        turn = asyncio.Task(self._admitted.acquire_on_behalf_of(ticket))  # bypass the task factory: it is no branch
        try:
            needs_own_thread = await self._needs_own_thread(turn, run)
            turn.cancel()
            with _own_thread(run, on_thread_exit) if needs_own_thread else nullcontext():
                yield
        finally:
            if not turn.cancel() and not turn.cancelled():
                self._admitted.release_on_behalf_of(ticket)
                self._finished += 1

    async def _needs_own_thread(self, turn: asyncio.Task[None], run: object) -> bool:
        """Wait until the tool may start, and return whether a thread must be added for it."""
        wait, idle_checks = ThreadWait(self._finished), 0
        while True:
            await asyncio.wait([turn], timeout=CHECK_EVERY_S)
            idle_checks = idle_checks + 1 if self._threads.available_tokens else 0
            if turn.done() or idle_checks == _MAX_IDLE_CHECKS:
                return False
            may_add = self._admitted.total_tokens == _ANYIO_THREADS and run not in runs_with_own_thread
            if may_add and not idle_checks and wait.needs_own_thread(self._finished, _ANYIO_THREADS):
                return True


@contextmanager
def _own_thread(run: object, on_exit: Callable[[], object]) -> Iterator[None]:
    """Make Pydantic AI call the tool of this block in a new thread."""
    thread = ThreadPoolExecutor(1, "job-call")
    runs_with_own_thread.add(run)
    try:
        with Agent.using_thread_executor(thread):
            yield
    finally:
        runs_with_own_thread.discard(run)
        thread.submit(on_exit)
        thread.shutdown(wait=False)


_of_loop: Final[RunVar[_ToolThreads]] = RunVar("supervisor_tool_threads")


@asynccontextmanager
async def thread_for_tool(on_thread_exit: Callable[[], object]) -> AsyncIterator[None]:
    """Wait until a thread is free. Call the tool inside the block. A thread of its own ends with *on_thread_exit*."""
    if (threads := _of_loop.get(None)) is None:
        _of_loop.set(threads := _ToolThreads())
    async with threads.admit(on_thread_exit):
        yield
