"""Decides what follows when an extra worker cannot start.

    a start fails --> no start for a pause that doubles; jobs wait --> a start succeeds: all is forgotten
                        '--the application's code has failed for half a minute, but only in extra workers--> give up

To *give up* is to run isolated jobs in the regular workers, and to try again only rarely. It is meant for a hook that
cannot work twice, such as one that binds a port. A hook that has worked next to all regular workers is different, and
is presumed to suffer from an outage, unless a regular worker has started in the meantime.

A failure in a lazy hook concerns only the handler that takes its value (`HookFailures`).

Always true: each of the two states is logged once, until an extra worker has started again.
"""

import time
from typing import Final, NamedTuple

from supervisor.core.runtime.log import get_logger
from supervisor.core.runtime.pauses import RetryDelays

_PAUSE_S: Final = (1.0, 30.0)
_GIVEN_UP_PAUSE_S: Final = (60.0, 3600.0)
_MAX_TRANSIENT_FAILURES: Final = 5

log = get_logger("fleet")


class FailureStreak(NamedTuple):
    """So many starts have failed in a row, the last one for this *reason* and *at* this monotonic time."""

    starts: int = 0
    reason: str = ""
    at: float = 0.0

    def extended(self, reason: str) -> FailureStreak:
        """The streak after one more failure."""
        return FailureStreak(self.starts + 1, reason, time.monotonic())


class ExtraFailures:
    """The failed starts of one supervisor's extra workers, since the last one that succeeded."""

    def __init__(self) -> None:
        self._pauses, self._long_pauses = RetryDelays(*_PAUSE_S), RetryDelays(*_GIVEN_UP_PAUSE_S)
        self._paused_until = float("-inf")
        self.streak = FailureStreak()
        self._may_give_up = self._gave_up = False
        self._hooks_have_worked = False

    @property
    def paused(self) -> bool:
        """Whether no extra worker is started at present."""
        return time.monotonic() < self._paused_until

    @property
    def may_be_transient(self) -> bool:
        """Whether quarantined kinds should wait for the end of the pause."""
        return self.paused and (self._hooks_have_worked or self.streak.starts <= _MAX_TRANSIENT_FAILURES)

    @property
    def is_isolation_suspended(self) -> bool:
        """Whether isolated jobs run in the regular workers at present."""
        return self._gave_up and self.paused

    @property
    def recent_reason(self) -> str:
        """Why the last start has failed. Empty if one has succeeded since, or none has been needed for a while."""
        return self.streak.reason if time.monotonic() < self._paused_until + _GIVEN_UP_PAUSE_S[0] else ""

    def has_fallback(self, *, is_isolated: bool) -> bool:
        """Whether isolated or else quarantined jobs will run in the regular workers, if the starts keep failing."""
        return self._may_give_up if is_isolated else not self._hooks_have_worked

    def started(self, *, regular_are_ready: bool) -> None:
        """Note that an extra worker is ready."""
        self._hooks_have_worked |= regular_are_ready
        self.streak, self._gave_up = FailureStreak(), False
        self._pauses.reset()
        self._long_pauses.reset()

    def note_regular_worker_started(self) -> None:
        """Note that the start hooks have worked in a regular worker."""
        self._hooks_have_worked &= not self.paused

    def failed(self, reason: str, *, in_application: bool, regular_are_ready: bool) -> None:
        """Pause, because an extra worker could not start."""
        if self.paused:
            return  # several were started at once
        self.streak = self.streak.extended(reason)
        self._may_give_up = in_application and regular_are_ready and not self._hooks_have_worked
        gives_up = self._may_give_up and self.streak.starts > _MAX_TRANSIENT_FAILURES
        self._paused_until = time.monotonic() + (self._long_pauses if gives_up else self._pauses).next_s()
        if self.streak.starts == 1:
            log.warning(
                "extra_workers.unavailable",
                reason=f"an extra worker could not start: {reason}",
                did="trying again shortly; isolated and quarantined jobs wait meanwhile",
                remedy="if this persists, fix the start hook; it must work in any number of processes"
                if in_application
                else "check the start hooks, the server's max_connections, and limits on memory, processes and files",
            )
        if gives_up and not self._gave_up:
            log.error(
                "isolation.suspended",
                reason=f"extra workers keep failing to start, although the regular workers have started: {reason}",
                did="running isolated jobs in the regular workers, without their memory limits, and trying again later",
                remedy="make start hooks work in any number of processes; for example, do not bind a fixed port",
            )
        self._gave_up = gives_up


class HookFailures:
    """The handlers whose extra workers have died in a lazy hook.

    After a timeout, the next worker does not call the hook, and the job that waits fails an attempt there. Any other
    death charges no job, and pauses the starts for this handler. With `min_processes`, a timeout does that too.
    """

    def __init__(self) -> None:
        self._timeouts: dict[str, str] = {}
        self._pauses: dict[str, RetryDelays] = {}
        self._paused_until: dict[str, float] = {}
        self.streaks: dict[str, FailureStreak] = {}
        self._reason = ""

    @property
    def recent_reason(self) -> str:
        """Like `ExtraFailures.recent_reason`."""
        is_recent = any(time.monotonic() < until + _GIVEN_UP_PAUSE_S[0] for until in self._paused_until.values())
        return self._reason if is_recent else ""

    def is_paused(self, handler: str) -> bool:
        """Whether no worker is started for *handler* at present."""
        return handler in self._paused_until and time.monotonic() < self._paused_until[handler]

    def timed_out(self, handler: str, hook: str) -> None:
        """Note that *hook* has timed out while a job of *handler* was waiting for it."""
        self._timeouts[handler] = hook

    def pop_timed_out_hook(self, handler: str) -> str:
        """The hook whose timeout the next worker of *handler* has to report, or an empty string."""
        return self._timeouts.pop(handler, "")

    def failed(self, handler: str, reason: str) -> None:
        """Pause the starts for *handler*."""
        if handler not in self._pauses:
            self._pauses[handler] = RetryDelays(*_PAUSE_S)
            log.warning(
                "extra_workers.unavailable",
                kind=handler,
                reason=f"an extra worker has ended in a lazy start hook: {reason}",
                did="trying again shortly; the jobs of this kind wait meanwhile",
                remedy="if this persists, fix the hook, or give it more time or memory",
            )
        if not self.is_paused(handler):
            self._paused_until[handler], self._reason = time.monotonic() + self._pauses[handler].next_s(), reason
            self.streaks[handler] = self.streaks.get(handler, FailureStreak()).extended(reason)

    def started(self, handler: str) -> None:
        """Note that a worker of *handler* is ready."""
        for failures in (self._pauses, self._paused_until, self._timeouts, self.streaks):
            failures.pop(handler, None)
