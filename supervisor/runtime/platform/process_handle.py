"""Watches for the exit of a process and signals it, without races with pid reuse.

Linux 5.3 and later has `pidfd_open` for this. It is missing on other systems, on older kernels, under some container
seccomp profiles, and in a Python built for older systems. The handle then polls ten times a second while it watches.

Always true: a signal reaches only the intended process. A child keeps its pid until it is reaped. Any other process is
distinguished from a later one with the same pid by its start time.
"""

import asyncio
import contextlib
import os
import signal
from collections.abc import Callable
from typing import Final

from supervisor.runtime.platform.processes import started

_LOOK_EVERY_S: Final = 0.1


class ProcessHandle:
    """A handle for *pid*, which must be running or be a child that has not been reaped.

    Args:
        child_lives: For a child of this process, returns whether it is alive. Nothing else may reap the child.
    """

    def __init__(self, pid: int, child_lives: Callable[[], bool] | None = None) -> None:
        self._pid = pid
        self.of_child = child_lives is not None
        self._lives = child_lives or self._is_the_same
        self._pidfd: int | None = None
        self._timer: asyncio.Handle | None = None
        self._started: str | None = None
        try:
            self._pidfd = os.pidfd_open(pid)
        except (AttributeError, OSError):  # ENOSYS or EPERM, depending on the seccomp profile
            self._started = None if child_lives else started(pid)

    def watch(self, on_gone: Callable[[], None]) -> None:
        """Call *on_gone* once, in the running loop, when the process has ended."""
        loop = asyncio.get_running_loop()
        pidfd = self._pidfd

        def gone() -> None:
            assert pidfd is not None
            loop.remove_reader(pidfd)
            on_gone()

        def look() -> None:
            if self._lives():
                self._timer = loop.call_later(_LOOK_EVERY_S, look)
            else:
                on_gone()

        if pidfd is not None:
            loop.add_reader(pidfd, gone)
        else:
            self._timer = loop.call_soon(look)

    def signal(self, number: int) -> None:
        """Send a signal. Does nothing if the process is gone."""
        with contextlib.suppress(OSError):
            if self._pidfd is not None:
                signal.pidfd_send_signal(self._pidfd, number)
            elif self._lives():
                os.kill(self._pid, number)

    def signal_thread(self, number: int, thread: int) -> None:
        """Send a signal that this *thread* of the process handles. Only Linux can."""
        if os.path.exists(f"/proc/{self._pid}/task/{thread}"):
            with contextlib.suppress(OSError):
                os.kill(thread, number)

    def close(self) -> None:
        """Close the descriptor. No signal is sent after this."""
        self._lives = lambda: False
        if self._timer is not None:
            self._timer.cancel()
        if self._pidfd is not None:
            with contextlib.suppress(OSError):
                os.close(self._pidfd)
            self._pidfd = None

    def _is_the_same(self) -> bool:
        return self._started is not None and started(self._pid) in (self._started, "")
