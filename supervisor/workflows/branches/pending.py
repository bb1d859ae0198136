"""The calls of a run that have neither started nor been delivered, grouped by what they are waiting for.

Elsewhere: when they continue (conductor.py, replay.py); calls with a recorded outcome (journal/journal.py).
"""

import math
from collections import deque
from heapq import heappop, heappush
from itertools import count

from supervisor.workflows.branches.interruptions import Interruptions
from supervisor.workflows.journal.call import CANCELLED, Call, Hold
lazy from supervisor.workflows.journal.journal import Journal


class Pending:
    """The queues of pending calls."""

    def __init__(self) -> None:
        self.awaiting_lookup: list[Call] = []
        """Not yet looked up in the journal."""
        self.loose: list[Call] = []
        """Unmatched. These are new steps, which start once the replay has caught up."""
        self.ready: list[Call] = []
        """Started in an earlier run, but without an outcome."""
        self.retry_candidates: list[Call] = []
        """Failed with an error that ended an attempt. They are retried, unless the handler had acted on the error."""
        self.dropped: list[Call] = []
        """Cancelled by the handler in an earlier run. They are left waiting, so that it cancels them again."""
        self.ended: list[Call] = []
        """Finished, but without a sequence number yet."""
        self.fresh: deque[Call] = deque()
        """Finished and sequenced in this run, and awaiting delivery."""
        self.held: dict[Hold, int] = {}
        """Waiting for branches to finish, each with its position."""
        self._resumable: list[tuple[int, Hold]] = []  # a heap of the held calls that may be ready
        self._next_position = count().__next__
        self.interruptions = Interruptions()
        self.has_cancelled_calls = False
        """Whether any call has been cancelled since the last `remove_cancelled`."""

    def __bool__(self) -> bool:
        calls = (
            self.awaiting_lookup,
            self.loose,
            self.ready,
            self.retry_candidates,
            self.dropped,
            self.ended,
            self.fresh,
            self.held,
        )
        return any(calls) or bool(self.interruptions)

    def hold(self, call: Hold) -> None:
        """Keep *call* until it may continue."""
        self.held[call] = self._next_position()
        if call.is_polled or call.ready_at < math.inf:
            self._note_ready(call)
        else:
            call.on_ready = self._note_ready

    def _note_ready(self, call: Hold) -> None:
        call.on_ready = None
        if call in self.held:
            heappush(self._resumable, (self.held[call], call))

    def pop_resumable(self) -> Hold | None:
        """Remove and return the first held call that may now continue."""
        found, polled = None, []
        while self._resumable and found is None:
            _, call = heappop(self._resumable)
            if call not in self.held:
                continue
            if call.ready_at < math.inf:
                del self.held[call]
                found = call
            else:
                polled.append(call)
        for call in polled:
            self._note_ready(call)
        return found

    def add_by_state(self, call: Call, journal: Journal) -> None:
        """Put *call* into the queue that matches the state of its recorded step."""
        step = call.stored
        # `again` marks a step for a retry. `seen` is the sequence number at which the handler received its outcome.
        if step.again == "next":
            if step.seen:
                self.retry_candidates.append(call)
            elif step.state == "done":
                self.ended.append(call)
            else:
                self.ready.append(call)
        elif step.seen == CANCELLED:
            self.dropped.append(call)
        elif step.state not in ("done", "failed"):
            self.ready.append(call)
        elif step.seen or step.origin is None:
            journal.queue_for_delivery(call)
        else:
            self.ended.append(call)

    def resume_dropped(self) -> None:
        """Resume the dropped calls, because the cancellation did not recur in this replay."""
        for call in self.dropped:
            (self.ended if call.stored.state == "done" else self.ready).append(call)
        self.dropped = []

    def remove_cancelled(self) -> None:
        """Forget the calls that were cancelled."""
        if self.has_cancelled_calls:
            self.has_cancelled_calls = False
            for calls in (self.loose, self.ready, self.retry_candidates, self.dropped, self.ended):
                calls[:] = [call for call in calls if call.cancelled_at is None]
            self.held = {call: position for call, position in self.held.items() if call.cancelled_at is None}
            self.fresh = deque(call for call in self.fresh if call.cancelled_at is None)
