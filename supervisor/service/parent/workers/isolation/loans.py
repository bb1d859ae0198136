"""The slots of regular workers that are used by calls in extra workers, including retired ones.

Always true: a loan belongs to a worker's number, and not to its process. A replacement learns of the loans before its
first claim, so the supervisor never runs more jobs than its regular workers have slots.

Elsewhere: a worker's own count (service/worker/state/hand_overs.py); where the calls run (extra_workers.py).
"""

from collections.abc import Iterable
from typing import NamedTuple

from supervisor.service.parent.workers.processes.fleet import Fleet
from supervisor.service.parent.workers.processes.worker_process import WorkerProcess
from supervisor.service.wire.hand_over_messages import CallEnded, CallKey, HandlerCall, Lent


class _Loan(NamedTuple):
    number: int
    call: HandlerCall
    suspect: bool = False
    retiring: WorkerProcess | None = None  # the worker that runs the call, if it has claimed the call itself


class Loans:
    """The loans of all regular workers of one parent."""

    def __init__(self, fleet: Fleet) -> None:
        self._fleet = fleet
        self._loans: dict[CallKey, _Loan] = {}
        self._ended: list[_Loan] = []
        fleet.on_ready.add(lambda worker, _: self._send_loans(worker))
        fleet.on_gone.add(self._end_retirement)
        fleet.on_resumed.add(self._end_retirement)

    def begin(self, number: int, call: HandlerCall, *, suspect: bool) -> None:
        """Note that the worker with *number* has lent a slot to *call*."""
        self._loans[call.key] = _Loan(number, call, suspect)

    def retiring(self, worker: WorkerProcess, calls: Iterable[HandlerCall]) -> None:
        """Count the last *calls* of *worker* against the slots of its replacement."""
        for call in calls:
            self._loans[call.key] = _Loan(worker.number, call, retiring=worker)

    def end(self, key: CallKey) -> None:
        """Give the slot of a call back, at most once. Its worker learns that from `announce_free_slots`."""
        if (loan := self._loans.pop(key, None)) is not None:
            self._ended.append(loan)

    def announce_free_slots(self) -> None:
        """Tell the workers which of their slots have become free."""
        ended, self._ended = self._ended, []
        for loan in ended:
            for worker in self._fleet.workers_with_slots(loan.number):
                worker.send(CallEnded(loan.call.key))

    @property
    def suspect_slots(self) -> int:
        """How many slots are lent to suspects."""
        return sum(loan.suspect for loan in self._loans.values())

    def suspect_slots_of(self, number: int) -> int:
        """How many slots of the worker with *number* are lent to suspects."""
        return sum(loan.suspect and loan.number == number for loan in self._loans.values())

    def slots_lent_by(self, number: int) -> int:
        """How many slots of the worker with *number* are lent."""
        return sum(loan.number == number for loan in self._loans.values())

    def _send_loans(self, worker: WorkerProcess) -> None:
        for loan in self._loans.values():
            if loan.number == worker.number:
                worker.send(Lent(loan.call))

    def _end_retirement(self, worker: WorkerProcess) -> None:
        for key in [key for key, loan in self._loans.items() if loan.retiring is worker]:
            self.end(key)
        self.announce_free_slots()
