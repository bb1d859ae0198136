"""The main thread of a worker that has handlers with `main_thread=True`.

    main thread     those handlers, one at a time; plain start and stop hooks; the handlers of signals
    thread "loop"   the event loop, with all that it does in any worker

Always true: the worker ends when its loop does, also if a handler never gives the main thread back.

Elsewhere: when such a job starts (main_thread_executor.py).
"""

import asyncio
import signal
import threading
from collections.abc import Callable
from typing import Any, NoReturn

from supervisor.model.handler import Handler
from supervisor.settings import Settings
from supervisor.worker.frameworks import IDLE_S, give_back_connections
from supervisor.worker.leftovers import subprocesses
from supervisor.worker.threads import Threads


def needs_main_thread(settings: Settings, handler: Handler[...]) -> bool:
    """Whether *handler* runs in the main thread. Tasks do not if the settings give them threads."""
    return handler.main_thread and not (settings.celery_threads and handler.task_rules is not None)


class MainThread(Threads):
    """Takes calls from the event loop, which runs beside it."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__(loop, give_back_connections, IDLE_S)
        self.on_sigterm: Callable[[], None] = lambda: None
        """Called on the loop."""

    def reserve(self) -> None:
        """The one thread is there already."""

    def serve(self, run_loop: Callable[[], None], leave: Callable[[], NoReturn]) -> NoReturn:
        """Take calls while another thread calls *run_loop*. Then *leave* is called: here, if this thread is free."""

        def beside() -> None:
            run_loop()
            if self.busy:
                leave()
            self.submit(lambda _: None, leave)

        self._heed_sigterm()
        threading.Thread(target=beside, name="loop", daemon=True).start()
        while True:
            try:
                self._serve()
            except BaseException as error:  # a signal's handler has raised it between two calls
                self._loop.call_soon_threadsafe(
                    self._loop.call_exception_handler, {"message": "raised outside of a job", "exception": error}
                )

    async def call_hook(self, call: Callable[[], Any]) -> Any:
        """Return what *call* returns in the main thread. If a handler still has that, it is called on the loop."""
        if self.busy:
            return call()
        values: list[Any] = []
        ended = asyncio.Event()

        def there() -> None:
            values.append(call())
            self._heed_sigterm()

        self.submit(lambda _: ended.set(), there)
        await ended.wait()
        return values[0]

    def _heed_sigterm(self) -> None:
        signal.signal(signal.SIGTERM, lambda *_: self._loop.call_soon_threadsafe(lambda: self.on_sigterm()))  # noqa: PLW0108
        subprocesses.note_sigterm()
        signal.siginterrupt(signal.SIGTERM, True)  # only this thread can tell the loop, so it must wake up
