"""The calls that use slots of another worker: those of an extra worker, and the last ones of a retiring worker.

    TakeOver --> asked --the claim loop moves the leases--> TookOver --> every outcome is stored --> CallEnded

Always true: CallEnded comes after the outcomes are stored. The regular worker then claims, so it sees the permits that
these jobs have freed, and the times of their retries.

Elsewhere: the side that lends the slots (hand_overs.py); the statement (db/schema/functions/052_take_over.sql).
"""

from collections import deque
from collections.abc import Callable, Iterable

from supervisor.model.claims import ClaimedJob
from supervisor.wire.hand_over_messages import CallEnded, HandlerCall, TakeOver, TookOver
from supervisor.worker.state.run import Run


class TakenCalls:
    """The calls of one worker whose end the parent waits for.

    Args:
        send: Sends a message to the parent.
        publish: Updates what the parent uses to decide on the next call.
    """

    def __init__(self, send: Callable[[TookOver | CallEnded], object], publish: Callable[[], None]) -> None:
        self._send = send
        self.publish = publish
        self.before_end: Callable[[], None] = lambda: None
        """Called before each CallEnded, after which the parent may send the next call."""
        self.pending_requests: deque[TakeOver] = deque()
        """The calls that the claim loop has yet to take."""
        self.watched: list[HandlerCall] = []

    def report_taken(self, call: HandlerCall, jobs: Iterable[ClaimedJob]) -> None:
        """Tell the parent which *jobs* of *call* this worker now holds."""
        self._send(TookOver(call.key, tuple(job.id for job in jobs)))
        self.watched.append(call)

    def report_ended(self, held: Iterable[Run]) -> None:
        """Report the calls that have no run among those that the worker has still *held*."""
        self.publish()
        keys = {run.key for run in held}
        ended = [call for call in self.watched if keys.isdisjoint(call.runs)]
        for call in ended:
            self.watched.remove(call)
            self.before_end()
            self._send(CallEnded(call.key))
