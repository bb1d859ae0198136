"""Calls the application's start hooks in a new worker, and tells the parent which hook is running.

The worker has no jobs yet, so synchronous hooks may block the event loop.

Always true: a drain interrupts the hooks, even one that blocks the loop.

Elsewhere: their order and values (service/worker/hooks/running_hooks.py); their timeout
(service/parent/workers/watchdogs/stuck_workers.py).
"""

import asyncio
import signal
import traceback
from collections.abc import Callable
from typing import Any

from supervisor.core.model.handler import Handler
from supervisor.core.model.hooks import StartHook, hooks
from supervisor.core.runtime.log import get_logger
from supervisor.service.wire.messages import (
    BootFailed,
    Message,
    Starting,
)
from supervisor.service.worker.hooks.running_hooks import RunningHooks, StartFailed

logger = get_logger("worker")


class _HookInterrupted(BaseException):
    """Interrupts a synchronous start hook, because the worker has to exit."""


class StartHooks:
    """Runs the start hooks. *install_sigterm_handler* restores the loop's handler; None if hooks run off the loop."""

    def __init__(self, running: RunningHooks, install_sigterm_handler: Callable[[], None] | None) -> None:
        self._running = running
        self._install_sigterm_handler = install_sigterm_handler
        self._timeout: asyncio.Timeout | None = None
        self._is_draining = False

    async def call(
        self, send: Callable[[Message], object], handler: Handler[...] | None = None, *, is_extra: bool = False
    ) -> str | None:
        """Call the hooks. Return a reason to drain ("start_hook" after a failure, or "signal"), or None.

        An extra worker also calls the lazy hooks that its *handler* needs, so that they count towards neither the
        timeout nor the memory of its first job.
        """

        def announce(hook: StartHook[Any]) -> None:
            send(Starting(hook.name, hook.timeout, hook.lazy))

        declared_hooks = hooks()
        try:
            async with asyncio.timeout(None) as self._timeout:
                try:
                    await self._running.start(
                        declared_hooks,
                        on_begin=announce,
                        call=self._call_sync if self._install_sigterm_handler else None,
                    )
                    failed_load = await self._load(handler, announce) if is_extra else None
                finally:
                    self._timeout = None
            # Without a minimum, the job asks for the value again, and fails an attempt.
            if failed_load is not None and handler is not None and handler.min_processes:
                send(BootFailed("", str(failed_load)))
                return "start_hook"
            if declared_hooks.life:
                send(Starting(None))
        except StartFailed as failure:
            if not self._is_draining:
                text = "".join(traceback.format_exception(failure.error))
                logger.error(
                    "hook.failed", hook=failure.hook.name, at="start", reason=repr(failure.error), traceback=text
                )
                send(BootFailed(text, str(failure)))
                return "start_hook"
        except TimeoutError:
            pass  # a drain has begun
        except _HookInterrupted:
            return "signal"
        return None

    async def _load(
        self, handler: Handler[...] | None, announce: Callable[[StartHook[Any]], None]
    ) -> StartFailed | None:
        """Call the lazy hooks that the jobs of *handler* need. Return the failure, which has been logged, or None."""
        begun: list[StartHook[Any]] = []

        def begin(hook: StartHook[Any]) -> None:
            begun.append(hook)
            announce(hook)

        handler_hooks = () if handler is None else handler.signature.provided.values()
        try:
            await self._running.load(self._running.pending_lazy_hooks(handler_hooks), begin)
        except Exception as error:
            return StartFailed(begun[-1], error)
        return None

    def interrupt(self) -> None:
        """Interrupt the hooks, because a drain has begun."""
        self._is_draining = True
        if self._timeout is not None:
            self._timeout.reschedule(0.0)

    async def _call_sync(self, call: Callable[[], Any]) -> Any:
        """Call a synchronous start hook. It blocks the event loop, so SIGTERM must interrupt it directly."""

        def interrupt(*_: object) -> None:
            raise _HookInterrupted

        assert self._install_sigterm_handler is not None
        signal.signal(signal.SIGTERM, interrupt)
        try:
            return call()
        finally:
            self._install_sigterm_handler()
