"""Tells the parent how a worker's claims went, so that it knows whom to wake.

Always true: every Wake is answered by the next report, without delay. Other reports of successful claims are frequent,
so they are throttled.

Elsewhere: the claims (claim_loop.py); what the parent does with a report (service/parent/dispatch/waker.py).
"""

import asyncio
from collections.abc import Callable
from typing import Final

from supervisor.service.wire.messages import Hungry, More

_REPORT_INTERVAL_S: Final = 0.02


class ClaimReports:
    """The reports of one worker. *send* passes one to the parent."""

    def __init__(self, send: Callable[[Hungry | More], object]) -> None:
        self._send = send
        self._answer_owed = False
        self._last_report: Hungry | More = More()
        self._next_report: Hungry | More = More()
        self._timer: asyncio.TimerHandle | None = None

    def woken(self) -> None:
        """Note that the parent waits for an answer to its Wake."""
        self._answer_owed = True

    def short(self, next_s: float | None, found: bool, blocked: bool) -> None:
        """Report a claim that found fewer jobs than it asked for.

        Args:
            next_s: The seconds until the next job is due, or None.
            found: Whether any job was claimed.
            blocked: Whether due jobs are blocked by a queue's limit.
        """
        message = Hungry(next_s, found, blocked)
        self._report(message, at_once=not (found and next_s is None and not blocked and message == self._last_report))

    def full(self) -> None:
        """Report that jobs may remain for other workers. If that is news, a handler must not be able to delay it."""
        self._report(More(), at_once=not isinstance(self._last_report, More))

    def paced(self, found: bool = False) -> None:
        """Report that the worker has room, but not for all kinds. If it has *found* a job, there may be more."""
        message = Hungry(None, found, paced=True)
        is_known = (
            self._last_report is self._next_report and isinstance(self._last_report, Hungry) and self._last_report.paced
        )
        if found or self._answer_owed or not is_known:
            self._report(message, at_once=True)

    def _report(self, message: Hungry | More, *, at_once: bool) -> None:
        self._next_report = message
        if at_once or self._answer_owed:
            self._flush()
        elif self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(_REPORT_INTERVAL_S, self._flush)

    def _flush(self) -> None:
        self._answer_owed = False
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._last_report = self._next_report
        self._send(self._last_report)
