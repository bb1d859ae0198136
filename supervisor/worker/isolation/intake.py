"""Tells the parent how many calls pacing lets a quarantine worker hold, so that no more are claimed for it."""

from collections.abc import Callable

from supervisor.wire.hand_over_messages import Takes
from supervisor.worker.running.executor import Executor


class QuarantineCapacityReporter:
    """The reports of the worker for *kind*."""

    def __init__(self, executor: Executor, kind: str, send: Callable[[Takes], object]) -> None:
        self._executor = executor
        self._kind = kind
        self._send = send
        self._reported_calls = 1

    def report(self) -> None:
        """Send the figure if it has changed."""
        jobs, pacer = self._executor.jobs, self._executor.pacer
        calls = min(jobs.concurrency, pacer.connections.limits.get(self._kind, jobs.concurrency))
        if pacer.is_on and self._kind not in pacer.interpreter.light:
            allowance = pacer.allowance(jobs.concurrency - jobs.calls)
            pacer.note_allowance(allowance)
            calls = min(calls, jobs.calls + allowance.starts)
        if (calls := max(1, calls)) != self._reported_calls:
            self._reported_calls = calls
            self._send(Takes(calls))
