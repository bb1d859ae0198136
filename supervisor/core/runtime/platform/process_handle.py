"""Watches for the exit of a process and signals it, without races with pid reuse.

Linux 5.3 and later has `pidfd_open` for this. It is missing on other systems, on older kernels and under some container
seccomp profiles. The handle then polls ten times a second while it watches.

Always true: a signal reaches only the intended process. A child keeps its pid until it is reaped. Any other process is
distinguished from a later one with the same pid by its start time.
"""

import asyncio
import contextlib
import os
from collections.abc import Callable
from typing import Final

from supervisor.core.runtime.platform import system_calls
from supervisor.core.runtime.platform.processes import start_time_of

_POLL_EVERY_S: Final = 0.1


class ProcessHandle:
    """A handle for *pid*, which must be running or be a child that has not been reaped.

    Args:
        is_child_alive: For a child of this process, returns whether it is alive. Nothing else may reap the child.
    """

    def __init__(self, pid: int, is_child_alive: Callable[[], bool] | None = None) -> None:
        self._pid = pid
        self.is_child = is_child_alive is not None
        self._is_alive = is_child_alive or self._is_same_process
        self._pidfd: int | None = None
        self._timer: asyncio.Handle | None = None
        self._start_time: str | None = None
        try:
            self._pidfd = system_calls.pidfd_open(pid)
        except OSError:  # ENOSYS or EPERM, depending on the seccomp profile
            self._start_time = None if is_child_alive else start_time_of(pid)

    def watch(self, on_gone: Callable[[], None]) -> None:
        """Call *on_gone* once, in the running loop, when the process has ended."""
        loop = asyncio.get_running_loop()
        pidfd = self._pidfd

        def on_readable() -> None:
            assert pidfd is not None
            loop.remove_reader(pidfd)
            on_gone()

        def poll() -> None:
            if self._is_alive():
                self._timer = loop.call_later(_POLL_EVERY_S, poll)
            else:
                on_gone()

        if pidfd is not None:
            loop.add_reader(pidfd, on_readable)
        else:
            self._timer = loop.call_soon(poll)

    def signal(self, signum: int) -> None:
        """Send a signal. Does nothing if the process is gone."""
        with contextlib.suppress(OSError):
            if self._pidfd is not None:
                system_calls.pidfd_send_signal(self._pidfd, signum)
            elif self._is_alive():
                os.kill(self._pid, signum)

    def signal_thread(self, signum: int, thread: int) -> None:
        """Send a signal that this *thread* of the process handles. Only Linux can."""
        if os.path.exists(f"/proc/{self._pid}/task/{thread}"):
            with contextlib.suppress(OSError):
                os.kill(thread, signum)

    def close(self) -> None:
        """Close the descriptor. No signal is sent after this."""
        self._is_alive = lambda: False
        if self._timer is not None:
            self._timer.cancel()
        if self._pidfd is not None:
            with contextlib.suppress(OSError):
                os.close(self._pidfd)
            self._pidfd = None

    def _is_same_process(self) -> bool:
        return self._start_time is not None and start_time_of(self._pid) in (self._start_time, "")
