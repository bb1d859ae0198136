"""Runs handlers with `main_thread=True` in the worker's main thread, and the event loop in another thread.

    main thread     those handlers, one at a time; synchronous start and stop hooks; signal handlers
    thread "loop"   the event loop

Always true: the worker exits when its loop ends, even if a handler blocks the main thread forever.

Elsewhere: when these jobs start (worker_jobs.py).
"""

import asyncio
import signal
import threading
from collections.abc import Callable
from typing import Any, NoReturn

from supervisor.core.model.handler import Handler
from supervisor.core.settings import Settings
from supervisor.service.worker.frameworks.connections import IDLE_S, release_connections
from supervisor.service.worker.leftovers import subprocesses
from supervisor.service.worker.running.threads import Threads


def needs_main_thread(settings: Settings, handler: Handler[...]) -> bool:
    """Whether *handler* runs in the main thread. Celery tasks do not if `celery_threads` is set."""
    return handler.main_thread and not (settings.celery_threads and handler.task_rules is not None)


class MainThread(Threads):
    """Executes calls from the event loop in the main thread."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__(loop, release_connections, IDLE_S)
        self.on_sigterm: Callable[[], None] = lambda: None
        """Called on the loop."""

    def reserve(self) -> None:
        """Do nothing, because the main thread already exists."""

    def serve(self, run_loop: Callable[[], None], leave: Callable[[], NoReturn]) -> NoReturn:
        """Serve calls while another thread runs *run_loop*. Then call *leave*, in the main thread if it is free."""

        def loop_thread() -> None:
            run_loop()
            if self.busy:
                leave()
            self.submit(lambda _: None, leave)

        self._install_sigterm_handler()
        threading.Thread(target=loop_thread, name="loop", daemon=True).start()
        while True:
            try:
                self._serve()
            except BaseException as error:  # raised by a signal handler between two calls
                self._loop.call_soon_threadsafe(
                    self._loop.call_exception_handler, {"message": "raised outside of a job", "exception": error}
                )

    async def call_hook(self, call: Callable[[], Any]) -> Any:
        """Run *call* in the main thread and return its value. If a handler occupies that thread, run it on the loop."""
        return call() if self.busy else await self.result_of(call)

    async def result_of(self, call: Callable[[], Any]) -> Any:
        """Run the hook *call*, and restore the handler of SIGTERM, which it may have replaced."""

        def call_in_main_thread() -> Any:
            value = call()
            self._install_sigterm_handler()
            return value

        return await super().result_of(call_in_main_thread)

    def _install_sigterm_handler(self) -> None:
        signal.signal(signal.SIGTERM, lambda *_: self._loop.call_soon_threadsafe(lambda: self.on_sigterm()))  # noqa: PLW0108
        subprocesses.note_sigterm()
        signal.siginterrupt(signal.SIGTERM, True)  # only this thread can notify the loop, so it must wake up
