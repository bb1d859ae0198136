"""Calls the application's start hooks in a new worker, and tells the parent which hook is running.

The worker has no jobs yet, so synchronous hooks may block the event loop.

Always true: a drain interrupts the hooks, even one that blocks the loop.

Elsewhere: their order and values (worker/hooks.py); their timeout (parent/workers/watchdogs/stuck_workers.py).
"""

import asyncio
import signal
import traceback
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any

from supervisor.model.hooks import StartHook, hooks
from supervisor.runtime.log import get_logger
from supervisor.wire.messages import (
    BootFailed,
    Message,
    Starting,
)
from supervisor.worker.hooks import RunningHooks, StartFailed

logger = get_logger("worker")


class _Leave(BaseException):
    """Interrupts a synchronous start hook, because the worker has to exit."""


class StartHooks:
    """Runs the start hooks. *heed_sigterm* restores the loop's SIGTERM handler; None if hooks run off the loop."""

    def __init__(self, running: RunningHooks, heed_sigterm: Callable[[], None] | None) -> None:
        self._running = running
        self._heed_sigterm = heed_sigterm
        self._limit: asyncio.Timeout | None = None
        self._ended = False

    async def call(
        self, send: Callable[[Message], object], taken: Iterable[StartHook[Any]] | None = None
    ) -> str | None:
        """Call the hooks. Return a reason to drain ("start_hook" after a failure, or "signal"), or None.

        An extra worker passes the hooks whose values its handler has *taken*. The lazy ones then run now, so that they
        count towards neither the timeout nor the memory of its first job.
        """

        def announce(hook: StartHook[Any]) -> None:
            send(Starting(hook.name, hook.timeout, hook.lazy))

        found = hooks()
        try:
            async with asyncio.timeout(None) as self._limit:
                try:
                    await self._running.start(
                        found,
                        on_begin=announce,
                        call=self._call_plain if self._heed_sigterm else None,
                    )
                    if taken is not None:
                        with suppress(Exception):  # it is logged, and the job asks for the value again
                            await self._running.load(self._running.missing(taken), announce)
                finally:
                    self._limit = None
            if found.life:
                send(Starting(None))
        except StartFailed as failed:
            if not self._ended:
                text = "".join(traceback.format_exception(failed.error))
                logger.error(
                    "hook.failed", hook=failed.hook.name, at="start", reason=repr(failed.error), traceback=text
                )
                send(BootFailed(text, str(failed)))
                return "start_hook"
        except TimeoutError:
            pass  # a drain has begun
        except _Leave:
            return "signal"
        return None

    def end(self) -> None:
        """Interrupt the hooks, because a drain has begun."""
        self._ended = True
        if self._limit is not None:
            self._limit.reschedule(0.0)

    async def _call_plain(self, call: Callable[[], Any]) -> Any:
        """Call a synchronous start hook. It blocks the event loop, so SIGTERM must interrupt it directly."""

        def leave(*_: object) -> None:
            raise _Leave

        assert self._heed_sigterm is not None
        signal.signal(signal.SIGTERM, leave)
        try:
            return call()
        finally:
            self._heed_sigterm()
