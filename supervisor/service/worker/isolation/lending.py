"""Hands a job over when its turn comes, and keeps its slot for it until it has ended in the extra worker.

Elsewhere: the pending requests and the loans (hand_overs.py); reserving a slot for a suspect (crash_suspects.py).
"""

import time
from collections.abc import Callable, Container, Iterable

from supervisor.core.model.handler import Handler
from supervisor.service.wire.hand_over_messages import CallKey, HandlerCall
from supervisor.service.wire.scoreboard import Scoreboard
from supervisor.service.worker.state.claim_size import Capacity
from supervisor.service.worker.state.hand_overs import handler_call_of
from supervisor.service.worker.state.run import Run
from supervisor.service.worker.state.worker_jobs import ReleaseReason, WorkerJobs


class SlotLending:
    """The lent slots of one executor, which can *release* runs with a reason, and is told of each *slot_freed*."""

    def __init__(
        self,
        jobs: WorkerJobs,
        board: Scoreboard,
        capacity: Capacity,
        *,
        release: Callable[[Iterable[Run], ReleaseReason], None],
        slot_freed: Callable[[], None],
    ) -> None:
        self._jobs = jobs
        self._hand_overs = jobs.hand_overs
        self._board = board
        self._capacity = capacity
        self._release = release
        self._slot_freed = slot_freed

    def hand_over(self, run: Run, handler: Handler[...], *, in_main_thread: bool) -> bool:
        """Ask for an extra worker if *run* needs one, and lend it a slot. Return whether it does."""
        jobs = self._jobs
        excludes_others = "emptying" in jobs.pause_reasons or jobs.concurrency == 1 or in_main_thread
        alone = not jobs.running and excludes_others and (jobs.may_start_suspect_here or not run.job.suspect)
        role = self._hand_overs.role_for(run, handler, alone=alone)
        if role is None:
            return False
        runs = [run]
        if handler.batch is not None and not run.job.suspect:
            runs += [waiting for waiting in jobs.backlog if waiting.fits_batch_of(run, handler)][: handler.batch - 1]
        call = handler_call_of(runs, main_thread=in_main_thread and not handler.isolated)
        self._hand_overs.begin(call, runs, handler, role)
        for member in runs[1:]:
            jobs.backlog.remove(member)
        self.lend(call)
        return True

    def lend(self, call: HandlerCall) -> None:
        """Count *call*, which runs in another process, as if it ran here."""
        self._jobs.calls += call.key not in self._hand_overs.lent_slots
        self._hand_overs.lend(call)
        self._capacity.last_activity_at = time.monotonic()
        if call.main_thread:
            self._jobs.in_main_thread = call.key
        self._jobs.main_thread_mode = self._jobs.in_main_thread is not None

    def handed_over(self, key: CallKey, taken_ids: Container[int]) -> None:
        """Forget the jobs of a call that an extra worker has taken (*taken_ids*), and release the others."""
        runs = self._hand_overs.pop_pending(key)
        self._board.free(*[run.entry for run in runs if run.job.id in taken_ids])
        self._release([run for run in runs if run.job.id not in taken_ids], "isolation")

    def loan_ended(self, key: CallKey) -> None:
        """Use the slot of a call again, because it has ended in another process."""
        if (loan := self._hand_overs.lent_slots.pop(key, None)) is not None:
            self._jobs.calls -= 1
            if key == self._jobs.in_main_thread:
                self._jobs.in_main_thread = None
            now = time.monotonic()
            self._capacity.ended((now - loan.since) / len(loan.call.runs), now)
            self._slot_freed()

    def running_calls(self) -> tuple[HandlerCall, ...]:
        """The calls that run in this process."""
        first_runs = (run for run in self._jobs.running.values() if run.batch_runs is None or run.batch_runs[0] is run)
        return tuple(handler_call_of(run.batch_runs or [run], main_thread=False) for run in first_runs)
