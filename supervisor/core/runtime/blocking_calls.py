"""A synchronous function that an async job calls in a thread, and the rule for giving it a thread of its own.

A call that has waited a second for a shared thread gets its own, unless the shared threads are busy with short calls.
Then the queue moves by itself, and more threads would only open more database connections.

Always true: a job has at most one thread of its own. A call either starts or is withdrawn, never both.

Elsewhere: the threads of steps and hooks (service/worker/services/shared_threads.py), and of tools
(pydantic_ai/tool_threads.py); their limit if connections are short (service/worker/frameworks/django_demand.py).
"""

import contextvars
import math
import os
import threading
import time
from collections.abc import Callable
from typing import Any, Final

from supervisor.core.runtime import log

SHARED_THREADS: Final = min(32, (os.process_cpu_count() or 1) + 4)
"""The default size of a ThreadPoolExecutor."""
CHECK_EVERY_S: Final = 0.25
_MAX_WAIT_S: Final = 1.0
_SHORT_CALL_S: Final = 0.3

runs_with_own_thread: Final[set[object]] = set()
calls_by_thread: Final[dict[int, BlockingCall]] = {}
"""The running calls, so that a job's stack trace can include their threads."""


class OwnThreadLimit:
    """How many jobs of this process may have a thread of their own.

    Attributes:
        on_reached: Called whenever a call must keep waiting because of *most*. It may be called in any thread.
    """

    most: float = math.inf
    on_reached: Callable[[], object] | None = None

    def allows_another(self) -> bool:
        """Whether a call that needs a thread of its own may have it now."""
        if len(runs_with_own_thread) + 1 <= self.most:
            return True
        if (notify := self.on_reached) is not None:
            notify()
        return False


own_thread_limit: Final = OwnThreadLimit()


class NewPoolLimit(OwnThreadLimit):
    """Whether new shared threads may replace those that jobs have left, which keep their connections.

    Attributes:
        open_count: Returns how many connections the threads of this process hold.
    """

    def __init__(self) -> None:
        self.open_count: Callable[[], int] = lambda: 0

    def allows_another(self) -> bool:
        """Whether a new pool may start now. It uses up the count that has allowed it."""
        is_allowed = self.open_count() <= SHARED_THREADS or super().allows_another()
        self.most = 0
        return is_allowed


new_pool_limit: Final = NewPoolLimit()


class BlockingCall:
    """A call for `loop.run_in_executor`, with the caller's context variables.

    Args:
        on_start: Called in the thread before *function*. It has returned whenever `withdraw` returns False.
    """

    def __init__(self, function: Callable[[], Any], on_start: Callable[[], object] | None = None) -> None:
        self._function = function
        self._on_start = on_start
        self._context = contextvars.copy_context()
        self._lock = threading.Lock()
        self._has_started = self._is_withdrawn = False

    @property
    def run(self) -> object:
        """The run that has made the call."""
        return log.owner_in(self._context)

    def __call__(self) -> Any:
        """Call the function, unless the call was withdrawn."""
        with self._lock:
            if self._is_withdrawn:
                return None
            self._has_started = True
            if self._on_start is not None:
                self._on_start()
        calls_by_thread[thread := threading.get_ident()] = self
        try:
            return self._context.run(self._function)
        except StopIteration as error:  # a future cannot hold it, so the caller would wait for ever
            raise RuntimeError("the function raised StopIteration") from error
        finally:
            calls_by_thread.pop(thread, None)

    def withdraw(self) -> bool:
        """Make sure that the function never starts. Return False if it has started already."""
        with self._lock:
            self._is_withdrawn = not self._has_started
            return self._is_withdrawn


class ThreadWait:
    """One call's wait for a pool of threads. *finished* is always the number of calls that the pool has finished."""

    def __init__(self, finished: int) -> None:
        self._since, self._finished = time.monotonic(), finished

    def needs_own_thread(self, finished: int, threads: int) -> bool:
        """Whether the call has waited a second, in which the pool's *threads* were occupied by slow calls.

        The answer is no while `own_thread_limit` is reached.
        """
        now = time.monotonic()
        if now - self._since < _MAX_WAIT_S:
            return False
        if (finished - self._finished) * _SHORT_CALL_S < threads * _MAX_WAIT_S:
            return own_thread_limit.allows_another()
        self._since, self._finished = now, finished
        return False
