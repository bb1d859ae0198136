"""The thread pool for synchronous handlers: one thread per running job, started on demand and then reused.

    reserve   ensures that a thread is available for one more call, or raises NoThread
    submit    passes a call to a thread, which notifies the event loop when it returns
    on_idle   is called once in a thread each time it has been idle for a while

Always true: after NoThread, the call never runs. concurrent.futures cannot guarantee that, because it queues a call
before it starts the thread. If the thread fails to start, the caller gets an error, but the call may still run later.

The threads are daemons, so a handler that never returns does not keep the process alive.
"""

import asyncio
import threading
from collections.abc import Callable
from queue import Empty, SimpleQueue  # by name: gevent may replace them in their module later
from typing import Any

_AGAIN_S = 0.05
_Call = tuple[Callable[[bool], None], Callable[..., None], tuple[Any, ...]]


class NoThread(RuntimeError):
    """The system allows this process no more threads."""


class Threads:
    """A set of threads that grows to the largest number of calls that ran at the same time.

    Args:
        on_idle: Called in each thread that has had no call for *idle_s* seconds.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, on_idle: Callable[[], None], idle_s: float) -> None:
        self._loop = loop
        self._on_idle = on_idle
        self._idle_s = idle_s
        self._calls: SimpleQueue[_Call] = SimpleQueue()
        self._count = 0
        self._busy = 0
        self._pause = threading.Event()

    @property
    def busy(self) -> int:
        """How many calls have not ended."""
        return self._busy

    def reserve(self) -> None:
        """Make sure that there is a free thread for one more call.

        Raises:
            NoThread: There is none, and the system does not allow another.
        """
        if self._busy < self._count:
            return
        thread = threading.Thread(target=self._serve, name=f"job-{self._count}", daemon=True)
        try:
            thread.start()
        except (RuntimeError, MemoryError) as error:
            raise NoThread(str(error)) from error
        self._count += 1

    def submit(self, on_end: Callable[[bool], None], call: Callable[..., None], *arguments: Any) -> None:
        """Run *call* in a thread, after `reserve`. Then *on_end* is called on the loop, with whether *call* raised."""
        self._calls.put((on_end, call, arguments))
        self._busy += 1

    def _ended(self, on_end: Callable[[bool], None], raised: bool) -> None:
        self._busy -= 1
        on_end(raised)

    def _next(self) -> _Call:
        try:
            return self._calls.get(timeout=self._idle_s)
        except Empty:
            self._on_idle()
            return self._calls.get()

    def _serve(self) -> None:
        while True:
            on_end, call, arguments = self._next()
            raised = False
            try:
                call(*arguments)
            except BaseException:
                raised = True
            self._report(on_end, raised)
            del on_end, call, arguments

    def _report(self, on_end: Callable[[bool], None], raised: bool) -> None:
        while True:
            try:
                self._loop.call_soon_threadsafe(self._ended, on_end, raised)
                return
            except MemoryError:  # try again: without this report, the job would occupy its slot for ever
                self._pause.wait(_AGAIN_S)
            except RuntimeError:  # the event loop is closed: the process is about to exit
                return
