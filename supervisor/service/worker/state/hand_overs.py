"""The calls that a regular worker hands over to extra workers, and the slots that it lends them (README.md).

    begin --> pending: the jobs are still leased to this worker --pop_pending--> lent --ended--> the slot is free

Always true: a job that was pending never starts here under the same token. An extra worker takes it, or it is released.

Elsewhere: when a job's turn comes (executor.py); the other side (taken_calls.py); finding an extra worker
(service/parent/workers/isolation/extra_workers.py).
"""

import time
from collections.abc import Callable, Iterator, Mapping
from typing import NamedTuple

from supervisor.core.model.handler import Handler
from supervisor.service.wire.hand_over_messages import CallKey, HandlerCall, HandOver, Offer, ProcessNeeds
from supervisor.service.wire.scoreboard_layout import scoreboard_kind
from supervisor.service.wire.worker_config import Role
from supervisor.service.worker.state.offered_room import OfferedRoom
from supervisor.service.worker.state.run import Run


class LentSlot(NamedTuple):
    """A slot that *call* has used since a monotonic time."""

    call: HandlerCall
    since: float


def handler_call_of(runs: list[Run], *, main_thread: bool) -> HandlerCall:
    """Describe the call that consists of *runs*."""
    size = sum(len(run.job.payload) + len(run.job.headers) for run in runs)
    return HandlerCall(tuple(run.key for run in runs), tuple(run.job.queue for run in runs), main_thread, size)


def process_needs_of(kind: str, handler: Handler[...]) -> ProcessNeeds:
    """Describe the process that a job of *kind* needs."""
    return ProcessNeeds(
        kind,
        handler.kind,
        reuses=handler.isolated == "reuse",
        has_lazy_hooks=any(hook.lazy for hook in handler.signature.provided.values()),
        batch=handler.batch or 1,
        max_memory_mb=handler.max_memory_mb,
        max_processes=handler.max_processes,
        min_processes=handler.min_processes or 0,
        queue=handler.queue if handler.isolated else "",
    )


class HandOvers:
    """The hand-overs of one worker.

    Args:
        send: Sends a request to the parent. It is None in an extra worker, which runs every job itself.
        session: Returns the id of the worker's session.
    """

    def __init__(
        self,
        send: Callable[[HandOver], object] | None = None,
        session: Callable[[], int] = int,
        handlers: Mapping[str, Handler[...]] | None = None,
    ) -> None:
        self._send = send
        self._session = session
        self._isolates = True
        self._pending: dict[CallKey, list[Run]] = {}
        self.quarantined: frozenset[str] = frozenset()
        self.room = OfferedRoom({} if handlers is None else handlers)
        self.lent_slots: dict[CallKey, LentSlot] = {}

    def update_offer(self, offer: Offer) -> None:
        """Use what the parent has said about extra workers."""
        self.quarantined = frozenset(offer.quarantined)
        self._isolates = offer.isolates
        self.room.update_offer(offer)

    def role_for(self, run: Run, handler: Handler[...], *, alone: bool) -> Role | None:
        """Which extra worker *run* needs, or None if it runs here. *alone* means that no job would run next to it."""
        if self._send is None:
            return None
        if handler.isolated and (self._isolates or handler.min_processes):
            return Role.ISOLATED
        if alone:
            return None
        if run.job.suspect:
            return Role.SUSPECT
        kind = run.job.kind
        return Role.QUARANTINE if kind in self.quarantined or scoreboard_kind(kind) in self.quarantined else None

    def begin(self, call: HandlerCall, runs: list[Run], handler: Handler[...], role: Role) -> None:
        """Ask the parent for an extra worker for *call*, which consists of *runs*."""
        assert self._send is not None
        job = runs[0].job
        self._send(
            HandOver(call, role, self._session(), process_needs_of(job.kind, handler), job.suspect, job.priority)
        )
        self.room.handed_over(job.kind)
        self._pending[call.key] = runs

    def lend(self, call: HandlerCall) -> None:
        """Count *call* against the worker's slots."""
        self.lent_slots[call.key] = LentSlot(call, time.monotonic())

    def pending(self) -> Iterator[Run]:
        """The runs that no extra worker is known to have taken."""
        return (run for runs in self._pending.values() for run in runs)

    def pop_pending(self, key: CallKey) -> list[Run]:
        """Stop waiting for an extra worker for this call, and return its runs."""
        return self._pending.pop(key, [])

    def withdraw(self, predicate: Callable[[Run], bool]) -> list[Run]:
        """Stop waiting for the runs that *predicate* selects, and return them. Their slots stay lent."""
        withdrawn_runs = [run for run in self.pending() if predicate(run)]
        if withdrawn_runs:
            self._pending = {
                key: [run for run in runs if run not in withdrawn_runs] for key, runs in self._pending.items()
            }
        return withdrawn_runs
