"""What the `Job` object of a handler can do: the services that the worker gives each run.

Elsewhere: the interface (model/job.py); transactions (transactions.py); steps (durable/).
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from typing import Any, Final

from supervisor.db.queries.steps import StepNote
from supervisor.durable import host
from supervisor.durable.calls.step import is_out_of_time
from supervisor.durable.calls.steps import WorkerSteps
from supervisor.durable.calls.transaction import StepBlock, writes_of_caller
from supervisor.durable.host import Store
from supervisor.durable.inferred.root import InferredRoot
from supervisor.durable.root import Root
from supervisor.model.handler import Handler
from supervisor.model.run_services import JobTransaction, Lend
from supervisor.patches import sync_to_async
from supervisor.worker.frameworks import atomic_blocks, give_back_connections
from supervisor.worker.hooks import RunningHooks
from supervisor.worker.run import Run
from supervisor.worker.time_limits import RunLimits
from supervisor.worker.tracing import Traces
from supervisor.worker.transactions import FinishingTransaction, StepCommit, Transactions

_OUTSIDE_OF_STEP: Final = (
    "a workflow may open job.transaction(), job_session or job_atomic only inside a step, even to read. Move the block "
    'into a function that takes `job`, and write `{}job.step("name", function, job)`'
)


@dataclass(frozen=True, slots=True)
class Offers:
    """What the services of all runs need from the worker. It is the `Host` of the engine of steps.

    Attributes:
        report: Takes the progress of a run, to store it soon.
        steps: Where steps are stored.
        traces: Makes the spans of runs and steps.
        hooks: The hooks of the application.
        time_limits: Ends steps that ignore their time limits, and renews those of runs.
        rehearsal: Whether the runs are rehearsals.
        outer_blocks: The `atomic()` blocks of a test or a rehearsal around the runs. Steps may write in these.
    """

    transactions: Transactions
    report: Callable[[Run, float, str | None], None]
    steps: Store
    handlers: Mapping[str, Handler[...]] = field(default_factory=dict)
    traces: Traces = field(default_factory=Traces)
    hooks: RunningHooks = field(default_factory=RunningHooks)
    time_limits: RunLimits = field(default_factory=RunLimits)
    rehearsal: bool = False
    undone: bool = False
    outer_blocks: Sequence[object] = field(default_factory=atomic_blocks)

    @property
    def schema(self) -> str:
        """The schema of the queue."""
        return self.transactions.schema

    def transaction(self, run: host.HostedRun, note: Callable[[], StepNote], lend: Lend | None) -> StepCommit:
        """A transaction that commits together with a step."""
        assert isinstance(run, Run)
        return StepCommit(run, self.transactions.on(lend), note)

    def in_its_thread(self, function: Callable[..., Any], around: Callable[..., Any]) -> Callable[..., Any] | None:
        """If *function* is `sync_to_async(plain)`: one like it that calls `around(plain)`."""
        return sync_to_async.surrounded(function, around)

    def span(self, what: str, name: str, number: int) -> AbstractContextManager[None]:
        """A block in which a step is traced."""
        return self.traces.step(what, name, number)

    def kill_after(self, run: host.HostedRun, deadline: float) -> AbstractContextManager[None]:
        """A block that must not outlast *deadline* by the handler's `kill_after`."""
        assert isinstance(run, Run)
        return self.time_limits.until(run, deadline)

    def thread_ends(self) -> None:
        """Give Django's connections of this thread back."""
        give_back_connections()

    def open_connections(self) -> set[object]:
        """The connections of Django on which the handler has entered `atomic()` in this thread."""
        return {block[0] for block in atomic_blocks() if block not in self.outer_blocks}


class WorkerRunServices:
    """The services behind the `Job` object of one run."""

    __slots__ = ("_offers", "_run", "root")
    in_test = False
    stands_in = False

    def __init__(self, run: Run, offers: Offers) -> None:
        self._run = run
        self._offers = offers
        strict = run.handler is not None and run.handler.is_strict
        self.root = run.root = (Root if strict else InferredRoot)(run, offers)

    def cancelled(self) -> bool:
        """Whether the run was asked to stop, or the step that the caller is in has used up its time."""
        return self._run.stop_reason is not None or is_out_of_time()

    @property
    def rehearsal(self) -> bool:
        """Whether this run is a rehearsal."""
        return self._offers.rehearsal

    @property
    def undone(self) -> bool:
        """Whether the run's transactions will be rolled back in any case."""
        return self._offers.undone

    def transaction(self, lend: Lend | None = None) -> JobTransaction:
        """A transaction that commits together with the step that the caller is in, or else with the end of the job."""
        if (writes := writes_of_caller(self._run)) is not None:
            return StepBlock(writes, lend)
        if (handler := self._run.handler) is not None and handler.is_workflow:
            self.steps.refuse("transaction", _OUTSIDE_OF_STEP.format("await " * handler.is_async))
        return FinishingTransaction([self._run], self._offers.transactions.on(lend))

    def transaction_of_all(self) -> FinishingTransaction:
        """The same for all jobs of the call."""
        runs = [run for run in self._run.together or [self._run] if run.outcome is None]
        return FinishingTransaction(runs, self._offers.transactions)

    def progress(self, share: float, note: str | None) -> None:
        """Report progress; it is stored within about a second."""
        if self._run.renewal is not None:
            self._offers.time_limits.renew(self._run)
        self._offers.report(self._run, share, note)

    def set_result(self, value: object) -> None:
        """Set *value* as the result of the job."""
        self._run.set_result(value)
        if (writes := writes_of_caller(self._run)) is not None:
            writes.keep_result()

    def spent(self, cost: int) -> None:
        """Note what the run has cost; it is stored before the end of the run."""
        self._run.spent = cost

    @property
    def steps(self) -> WorkerSteps:
        """The steps of this run."""
        if self._run.together is not None:
            raise RuntimeError(
                "a batch handler cannot use steps: its jobs run together, so they cannot wait individually"
            )
        return self.root.steps
