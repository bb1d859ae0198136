"""The thread pool for synchronous handlers: one thread per running job, started on demand and then reused.

    reserve     ensures that a thread is available for one more call, or raises NoThread
    submit      passes a call to a thread, which notifies the event loop when it returns
    after_ends  is called on the event loop after each group of such notifications
    on_idle     is called once in a thread each time it has been idle for a while

Always true: after NoThread, the call never runs. concurrent.futures cannot guarantee that, because it queues a call
before it starts the thread. If the thread fails to start, the caller gets an error, but the call may still run later.

The threads are daemons, so a handler that never returns does not keep the process alive.
"""

import asyncio
import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from queue import Empty, SimpleQueue  # by name: gevent may replace them in their module later
from typing import Any

from supervisor.service.worker.hooks.lazy_hooks import in_new_thread

_NO_MEMORY_RETRY_S = 0.05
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
        self._ends: deque[tuple[Callable[[bool], None], bool]] = deque()
        self._delivery_due = False  # whether the loop has been asked to deliver `_ends`, and has not begun yet
        self.after_ends: Callable[[], None] = lambda: None
        self._thread_count = 0
        self.busy = 0
        """How many calls have not ended."""
        self._pause = threading.Event()

    def reserve(self) -> None:
        """Make sure that there is a free thread for one more call.

        Raises:
            NoThread: There is none, and the system does not allow another.
        """
        if self.busy >= self._thread_count:
            self._start_thread()

    def prepare(self, calls: int) -> None:
        """Start the threads for so many *calls* first, because each call that computes slows the next start down."""
        with suppress(NoThread):  # `reserve` raises it for the call that gets no thread
            while self.busy + calls > self._thread_count:
                self._start_thread()

    def _start_thread(self) -> None:
        thread = threading.Thread(target=self._serve, name=f"job-{self._thread_count}", daemon=True)
        try:
            thread.start()
        except (RuntimeError, MemoryError) as error:
            raise NoThread(str(error)) from error
        self._thread_count += 1

    def submit(self, on_end: Callable[[bool], None], call: Callable[..., None], *arguments: Any) -> None:
        """Run *call* in a thread, after `reserve`. Then *on_end* is called on the loop, with whether *call* raised."""
        self._calls.put((on_end, call, arguments))
        self.busy += 1

    async def result_of(self, call: Callable[[], Any]) -> Any:
        """Run *call*, which must not raise, in a free thread, and return its value."""
        values: list[Any] = []
        ended = asyncio.Event()
        self.reserve()
        self.submit(lambda _: ended.set(), lambda: values.append(call()))
        await ended.wait()
        return values[0]

    def _deliver_ends(self) -> None:
        self._delivery_due = False  # reset first: a thread that reports from here on must ask again
        while self._ends:
            on_end, raised = self._ends.popleft()
            self.busy -= 1
            try:
                on_end(raised)
            except Exception as error:  # the other ends must still be delivered
                self._loop.call_exception_handler({"message": "a job could not be finished", "exception": error})
        self.after_ends()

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
        """Queue the end of a call for the event loop. Calls that end before the loop's next turn share one wake-up."""
        queued = False
        while True:
            try:
                if not queued:
                    self._ends.append((on_end, raised))
                    queued = True
                    if self._delivery_due:
                        return
                self._delivery_due = True
                self._loop.call_soon_threadsafe(self._deliver_ends)
                return
            except MemoryError:  # try again: without this report, the job would occupy its slot for ever
                self._pause.wait(_NO_MEMORY_RETRY_S)
            except RuntimeError:  # the event loop is closed: the process is about to exit
                return


async def in_handler_thread(threads: Threads, call: Callable[[], Any]) -> Any:
    """Run *call* in the only thread of *threads*. If that is occupied, adding a second would move later jobs to it."""
    return await (in_new_thread(call) if threads.busy else threads.result_of(call))
