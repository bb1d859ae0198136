"""Calls each lazy start hook when its value is first needed.

Always true: one call of a hook is in progress at most, however many jobs ask. It belongs to no job: it has its own
task and context, so stopping a job ends neither the call nor its subprocesses.

Elsewhere: all other hooks (running_hooks.py); extra workers, which call the hooks of their kind at once
(lifecycle/start_hooks.py).
"""

import asyncio
import contextvars
import threading
from collections.abc import Awaitable, Callable, Iterable
from concurrent.futures import Future
from typing import Any

from supervisor.core.metrics import metrics
from supervisor.core.model.hooks import StartHook
from supervisor.core.runtime.log import get_logger

log = get_logger("hooks")


class LazyHooks:
    """The lazy hooks of one worker. *call* calls a hook and stores its value."""

    def __init__(self, call: Callable[[StartHook[Any]], Awaitable[None]]) -> None:
        self._call = call
        self._calls: dict[StartHook[Any], asyncio.Task[BaseException | None]] = {}
        self.pending: dict[StartHook[Any], contextvars.Context] = {}
        """The hooks that have no value yet, each with the context that the hooks before it have left."""
        self.on_timeout: Callable[[str], object] = lambda _: None
        """Called with the reason if a hook has timed out. Its thread may still be running."""
        self.timed_out_hook = ""
        """The name of a hook that is not called, because it has just timed out in another process."""
        self.retries = True
        """Whether a hook that has failed is called again. Otherwise later jobs get the same error."""

    @property
    def has_failed(self) -> bool:
        """Whether a hook will never have a value in this process."""
        return any(call.done() and hook in self.pending for hook, call in self._calls.items())

    async def wait_for_values(self, hooks: Iterable[StartHook[Any]]) -> None:
        """Wait until all of *hooks* have values. Raises what one of them raises."""
        for hook in hooks:
            await self.wait_for_values(hook.takes.values())
            if hook not in self.pending:
                continue
            if hook not in self._calls:
                self._calls[hook] = asyncio.Task(self._attempt(hook), context=self.pending[hook])
            if (error := await asyncio.shield(self._calls[hook])) is not None:
                raise error

    async def _attempt(self, hook: StartHook[Any]) -> BaseException | None:
        timeout_message = f"the start hook {hook.name} has exceeded its timeout of {hook.timeout:g} s"
        if hook.name == self.timed_out_hook:
            return TimeoutError(timeout_message)
        timeout = asyncio.timeout(hook.timeout)
        try:
            async with timeout:
                await self._call(hook)
        except (Exception, SystemExit) as error:
            metrics().errors.labels("hook").inc()
            if timeout.expired():
                self.on_timeout(timeout_message)
                return TimeoutError(timeout_message)
            log.error("hook.failed", hook=hook.name, at="start", reason=repr(error), exc_info=error)
            return error if isinstance(error, Exception) else RuntimeError(f"{hook.name} raised {error!r}")
        finally:
            if self.retries and not timeout.expired():
                del self._calls[hook]
        del self.pending[hook]
        return None


async def in_new_thread(call: Callable[[], Any]) -> Any:
    """Run *call*, which must not raise. The loop's own executor may be full of jobs that wait for this very call."""
    result: Future[Any] = Future()
    result.set_running_or_notify_cancel()
    threading.Thread(target=lambda: result.set_result(call()), name="start-hook", daemon=True).start()
    return await asyncio.wrap_future(result)
