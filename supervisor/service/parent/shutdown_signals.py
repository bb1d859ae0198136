"""Handles signals and other requests to drain or exit.

    SIGTERM, SIGINT    drain, then exit; a second SIGINT moves the drain deadline to now, for all jobs
    SIGUSR1            drain and stay, so that a preStop hook can wait for the drain
    SIGHUP             exit if a terminal was closed; otherwise ignored
    drain_and_exit     as SIGTERM: the supervisor has nothing left to do, or the process that owns it is gone
    no worker can run  exit with the code for this failure

Always true: a request cannot be withdrawn. SIGTERM never moves the deadline, however often it arrives.

Elsewhere: which SIGINT is only a copy of the first (core/runtime/stop_signals.py).
"""

import asyncio
import os
import signal

from supervisor.core.runtime.callbacks import Callbacks
from supervisor.core.runtime.log import LogThrottle, get_logger
from supervisor.core.runtime.stop_signals import StopSignals

log = get_logger("parent")


class ShutdownSignals:
    """The shutdown requests of one supervisor.

    Args:
        drain_timeout_s: How long running jobs have to finish.
    """

    def __init__(self, drain_timeout_s: float) -> None:
        self._drain_timeout_s = drain_timeout_s
        self._signals = StopSignals()
        self._log_throttle = LogThrottle()
        self.drain = asyncio.Event()
        self.exit = asyncio.Event()
        self.failure_exit_code: int | None = None
        """The exit code if no worker can run here; else None."""
        self.on_drain: Callbacks[[]] = Callbacks()
        """Called once, when a drain is first requested."""
        self.on_hurry: Callbacks[[]] = Callbacks()
        """Called when the drain must stop waiting for running jobs."""

    def listen(self) -> None:
        """Handle signals from now on."""
        loop = asyncio.get_running_loop()
        for signum in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(signum, self._stop, signum)
        loop.add_signal_handler(signal.SIGUSR1, self._drain_and_stay)
        loop.add_signal_handler(signal.SIGHUP, self._hangup)

    def drain_and_exit(self, reason: str) -> None:
        """Drain, then exit, unless the supervisor is already stopping."""
        if not self.exit.is_set():
            log.info("supervisor.stopping", reason=reason, drain_timeout_s=self._drain_timeout_s)
            self._begin_drain()
            self.exit.set()

    def hurry(self, **cause: str) -> None:
        """Stop waiting for running jobs. The drain must have begun."""
        log.warning("supervisor.hurried", **cause, did="moved the drain deadline to now")
        self.on_hurry()

    def fail(self, code: int) -> None:
        """Exit with *code*, because no worker can run here."""
        self.failure_exit_code = code
        self._begin_drain()
        self.exit.set()

    def _stop(self, signum: int) -> None:
        name = signal.Signals(signum).name
        if self._signals.note_signal(signum):
            self.hurry(signal=name)
        elif self.exit.is_set():
            remedy = "send SIGINT (Ctrl-C) " + ("again" if signum == signal.SIGINT else "twice")
            log.info("supervisor.still_stopping", signal=name, remedy=f"to interrupt running jobs, {remedy}")
        else:
            log.info("supervisor.stopping", signal=name, drain_timeout_s=self._drain_timeout_s)
            self._begin_drain()
            self.exit.set()

    def _drain_and_stay(self) -> None:
        if not self.drain.is_set():
            self._begin_drain()
            log.info("supervisor.draining", signal="SIGUSR1", did="the process keeps running until SIGTERM")

    def _hangup(self) -> None:
        """Stop if a terminal was closed. Scripts send SIGHUP to reload, which must not stop the supervisor."""
        if os.isatty(0) or os.isatty(2):
            self._stop(signal.SIGHUP)
        else:
            self._log_throttle.emit(
                log.warning,
                "hangup.ignored",
                reason="settings and handlers are only read at the start",
                remedy="restart the supervisor",
            )

    def _begin_drain(self) -> None:
        if not self.drain.is_set():
            self.drain.set()
            self.on_drain()
