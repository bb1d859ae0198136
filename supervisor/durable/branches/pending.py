"""The calls of a run that have neither begun nor got their outcome, sorted by what they wait for.

Elsewhere: when they go on (conductor.py, replay.py); those whose outcome an earlier run has seen
(journal/journal.py).
"""

from __future__ import annotations

import math
from collections import deque
from typing import TYPE_CHECKING

from supervisor.durable.branches.interruptions import Interruptions
from supervisor.durable.journal.call import CANCELLED, Call, Hold

if TYPE_CHECKING:
    from supervisor.durable.journal.journal import Journal


class Pending:
    """See the module."""

    def __init__(self) -> None:
        self.asked: list[Call] = []
        """Not looked up yet."""
        self.loose: list[Call] = []
        """Without a stored step. They are new, unless the run gets stuck at a step that fits."""
        self.ready: list[Call] = []
        """Begun in an earlier run, and without an outcome."""
        self.tentative: list[Call] = []
        """With an error that has ended an attempt. They are tried again, unless the handler had acted on the error."""
        self.dropped: list[Call] = []
        """Cancelled by the handler in an earlier run. They get no answer, so that it cancels them again."""
        self.ended: list[Call] = []
        """With an outcome that has no place in the order yet."""
        self.fresh: deque[Call] = deque()
        """With an outcome that has got its place in this run."""
        self.held: list[Hold] = []
        """Waiting for the ends of branches."""
        self.interruptions = Interruptions()
        self.stale = False
        """Whether some of them were cancelled since `tidy`."""

    def __bool__(self) -> bool:
        calls = (self.asked, self.loose, self.ready, self.tentative, self.dropped, self.ended, self.fresh, self.held)
        return any(calls) or bool(self.interruptions)

    def take_held(self) -> Hold | None:
        """Remove and return a held call that may go on."""
        if (call := next((one for one in self.held if one.ready_at < math.inf), None)) is not None:
            self.held.remove(call)
        return call

    def sort(self, call: Call, journal: Journal) -> None:
        """Put *call* where its stored step says."""
        step = call.stored
        if step.again == "next":
            (self.tentative if step.seen else self.ended if step.state == "done" else self.ready).append(call)
        elif step.seen == CANCELLED:
            self.dropped.append(call)
        elif step.state not in ("done", "failed"):
            self.ready.append(call)
        elif step.seen or step.origin is None:
            call.took_s = step.took_s or 0.0
            journal.line_up(call)
        else:
            self.ended.append(call)

    def sort_loose(self, journal: Journal) -> None:
        """Sort the loose calls that have a stored step now."""
        loose, self.loose = self.loose, []
        for call in loose:
            if call.step is not None or journal.claim(call):
                self.sort(call, journal)
            else:
                self.loose.append(call)

    def revive(self) -> None:
        """Let the dropped calls go on: what had cancelled them has not come again."""
        for call in self.dropped:
            (self.ended if call.stored.state == "done" else self.ready).append(call)
        self.dropped = []

    def tidy(self) -> None:
        """Forget the calls that were cancelled."""
        if self.stale:
            self.stale = False
            for calls in (self.loose, self.ready, self.tentative, self.dropped, self.ended):
                calls[:] = [call for call in calls if call.cancelled_at is None]
            self.held = [call for call in self.held if call.cancelled_at is None]
            self.fresh = deque(call for call in self.fresh if call.cancelled_at is None)
