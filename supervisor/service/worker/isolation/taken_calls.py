"""The calls that use slots of another worker: those of an extra worker, and the last ones of a retiring worker.

    TakeOver --> asked --the claim loop moves the leases--> TookOver --> every outcome is stored --> CallEnded

Always true: CallEnded comes after the outcomes are stored. The regular worker then claims, so it sees the permits that
these jobs have freed, and the times of their retries.

Elsewhere: the side that lends the slots (hand_overs.py); the statement (core/db/schema/functions/052_take_over.sql).
"""

from collections import deque
from collections.abc import Callable, Iterable

from supervisor.core.model.claims import ClaimedJob
from supervisor.service.wire.hand_over_messages import CallEnded, HandlerCall, TakeOver, Takes, TookOver
from supervisor.service.worker.pacing.pacer import Pacer
from supervisor.service.worker.state.run import Run
from supervisor.service.worker.state.worker_jobs import WorkerJobs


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
        self.early_cancellations: set[tuple[int, int]] = set()
        """The runs that were cancelled before this worker held them. That news can overtake the reply to the move."""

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


class QuarantineCapacityReporter:
    """Tells the parent how many calls pacing lets the quarantine worker for *kind* hold."""

    def __init__(self, jobs: WorkerJobs, pacer: Pacer, kind: str, send: Callable[[Takes], object]) -> None:
        self._jobs = jobs
        self._pacer = pacer
        self._kind = kind
        self._send = send
        self._reported_calls = 1

    def report(self) -> None:
        """Send the figure if it has changed."""
        jobs, pacer = self._jobs, self._pacer
        calls = min(jobs.concurrency, pacer.connections.limits.get(self._kind, jobs.concurrency))
        if pacer.is_on and self._kind not in pacer.interpreter.light:
            allowance = pacer.allowance(jobs.concurrency - jobs.calls)
            pacer.note_allowance(allowance)
            calls = min(calls, jobs.calls + allowance.starts)
        if (calls := max(1, calls)) != self._reported_calls:
            self._reported_calls = calls
            self._send(Takes(calls))
