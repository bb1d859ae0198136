"""Implements the methods of a handler's `Job` object in a worker.

This module imports the workflow engine, so a worker imports it only through workflow_engine.py.

Elsewhere: the interface (core/model/job.py); transactions (transactions.py); steps (workflows/).
"""

import time
from typing import Final

from supervisor.core.model.run_services import JobTransaction, LibraryTransactionFactory
from supervisor.service.worker.services.shared_services import SharedServices
from supervisor.service.worker.services.transactions import FinishingTransaction
from supervisor.service.worker.state.run import Run
from supervisor.workflows.calls.step import is_out_of_time
from supervisor.workflows.calls.steps import WorkerSteps
from supervisor.workflows.calls.transaction import StepBlock, writes_of_caller
from supervisor.workflows.root import Root

_OUTSIDE_OF_STEP: Final = (
    "a workflow may open job.transaction(), job_session or job_atomic only inside a step, even to read. Move the block "
    'into a function that takes `job`, and write `{}job.step("name", function, job)`'
)


class WorkerRunServices:
    """The services behind the `Job` object of one run."""

    __slots__ = ("_run", "_shared", "_steps", "root")
    in_test = False
    stands_in = False  # no connection of a test or a dry run replaces the application's own

    def __init__(self, run: Run, shared: SharedServices) -> None:
        self._run = run
        self._shared = shared
        self._steps: WorkerSteps | None = None
        self.root = run.root = Root(run, shared)

    @property
    def run(self) -> Run:
        """The run, for the wrapper of a task, which must tell its framework how the run is going to end."""
        return self._run

    def cancelled(self) -> bool:
        """Whether the run was asked to stop, or the current step has timed out. Only the application may ask this.

        After a true answer, it is no success if the handler or the step's function returns.
        """
        run = self._run
        run.reached_at = min(run.reached_at, time.monotonic())
        if run.stop_reason is None and not is_out_of_time():
            return False
        run.has_seen_stop = run.has_seen_stop or run.stop_reason is not None
        if (attempt := writes_of_caller(run)) is not None:
            attempt.has_seen_stop = True
        elif run.stop_reason is not None:
            run.has_seen_stop_outside_steps = True
        return True

    @property
    def rehearsal(self) -> bool:
        """Whether this run is a dry run."""
        return self._shared.rehearsal

    @property
    def will_roll_back(self) -> bool:
        """Whether the run's transactions will be rolled back in any case."""
        return self._shared.will_roll_back

    def transaction(self, lend: LibraryTransactionFactory | None = None) -> JobTransaction:
        """A transaction that commits together with the current step or, outside a step, with the job's completion."""
        if (writes := writes_of_caller(self._run)) is not None:
            return StepBlock(writes, lend)
        if (handler := self._run.handler) is not None and handler.is_workflow:
            self.steps.refuse("transaction", _OUTSIDE_OF_STEP.format("await " * handler.is_async), is_step=False)
        return FinishingTransaction([self._run], self._shared.transactions.with_connection(lend))

    def batch_transaction(self, lend: LibraryTransactionFactory | None = None) -> FinishingTransaction:
        """A transaction that commits together with the completion of all jobs in the batch."""
        runs = [run for run in self._run.batch_runs or [self._run] if run.outcome is None]
        return FinishingTransaction(runs, self._shared.transactions.with_connection(lend))

    def progress(self, share: float, note: str | None) -> None:
        """Report progress; it is stored within about a second."""
        if self._run.progress_extension is not None:
            self._shared.time_limits.renew(self._run)
        if not self.root.takes_progress(share, note):
            self._shared.report(self._run, share, note)

    def workflow_progress(self) -> tuple[float, str | None] | None:
        """The latest progress of a job with steps, which a step may have reported in an earlier run."""
        return self.steps.conductor.get_or_create_reports().progress if self.root.is_durable else None

    def set_state(self, value: object) -> None:
        """Make *value* the job's state."""
        if self._run.batch_runs is not None:
            raise RuntimeError("a batch handler cannot use job.set_state: use job.progress, or return a result")
        self.steps.set_state(value)

    def set_result(self, value: object) -> None:
        """Set *value* as the result of the job."""
        self._run.set_result(value)
        if (writes := writes_of_caller(self._run)) is not None:
            writes.keep_result()

    def spent(self, cost: int) -> None:
        """Record the run's cost, which is stored before its outcome."""
        self._run.rate_cost = cost

    @property
    def steps(self) -> WorkerSteps:
        """The steps of this run."""
        if self._run.batch_runs is not None:
            raise RuntimeError(
                "a batch handler cannot use steps or job.restart: its jobs run together, so they cannot wait "
                "individually"
            )
        steps = self._steps = self._steps or self.root.steps
        return steps
