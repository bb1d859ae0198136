"""The interfaces to which a `Job` delegates: the services of its run, its steps and its transactions.

Elsewhere: the handler's API (job.py); the worker's implementations (service/worker/services/job_services.py,
workflows/calls/steps.py).
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager
from datetime import datetime
from types import TracebackType
from typing import TYPE_CHECKING, Any, NoReturn, Protocol, TypedDict

from supervisor.core.model.streams import StreamWriter

if TYPE_CHECKING:
    from uuid import UUID

    from supervisor.core.model.backoff import Backoff, BackoffFunction
    from supervisor.core.model.branches import JobBranch, TimeLimit
    from supervisor.core.model.child_job import ChildRecord
    from supervisor.core.model.connections import AsyncConn, SyncConn
    from supervisor.core.model.ended import EndedStep
    from supervisor.core.model.items import Item
    from supervisor.core.model.job_options import Seconds
    from supervisor.core.model.lost_call import LostCall
    from supervisor.core.model.new_job import NewJob


class ItemOption(TypedDict, total=False):
    """The option that every call of a workflow takes."""

    item: Item | None


class NameOptions(ItemOption, total=False):
    """The options of a call that has a name."""

    formerly: str | Sequence[str]


class Timed(NameOptions, total=False):
    """The options of `Job.step_transaction`."""

    timeout: Seconds | None


class StepOptions(Timed, total=False):
    """The options of `Job.step`."""

    find: Callable[..., Any] | None
    attempts: int
    backoff: Backoff | BackoffFunction | None
    find_after: Seconds


class JobTransaction(Protocol):
    """The context manager that `job.transaction()` returns. It yields a psycopg connection.

    When the block exits normally, your writes and the job's completion commit together. An exception rolls back both.
    """

    def __enter__(self) -> SyncConn: ...
    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None, /
    ) -> bool | None: ...
    async def __aenter__(self) -> AsyncConn: ...
    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None, /
    ) -> bool | None: ...


class MarkableTransaction(ABC):
    """A `JobTransaction` that a library can tell of its commit, before it calls callbacks that may raise."""

    @abstractmethod
    def mark_committed(self) -> None:
        """Record that the library that lent the connection has committed."""


class TransactionInStep(MarkableTransaction):
    """A `JobTransaction` inside a step. Leaving its block does not commit yet."""

    @abstractmethod
    def after_commit(self, call: Callable[[], Any]) -> Any:
        """Call *call* once the writes of the block are committed."""


class LostCallSteps(Protocol):
    """The steps of a compensation job for calls without a result. calls/lost_calls.py describes the method."""

    def step(self, name: str, lost: LostCall, function: Callable[..., Any], *args: Any) -> Any: ...


class Steps(Protocol):
    """What the worker does for the steps of a run. The methods of `Job` with the same names describe them."""

    def step(
        self,
        name: str,
        function: Callable[..., Any],
        args: tuple[Any, ...],
        find: Callable[..., Any] | None,
        attempts: int,
        backoff: Backoff | BackoffFunction | None,
        find_after: Seconds,
        timeout: Seconds | None,
        item: Item | None,
        *,
        kind: str = "step",
    ) -> Any: ...
    def renamed(self, name: str, formerly: str | Sequence[str]) -> None: ...
    def undo(self, finished: EndedStep, as_step: Callable[[str], Any]) -> Any: ...
    def note_reversal(self, name: str, work: str | None, item: str | None = None) -> None: ...
    def outcome_of_child(self, job_id: int) -> Any: ...
    def ended_data(self) -> dict[str, Any]: ...
    def lost_calls(self) -> LostCallSteps: ...
    def key_of_child(self, job_id: int, record: ChildRecord, name: str, item: int | str | None, number: int) -> str: ...
    def refuse_block(self, name: str) -> NoReturn: ...
    def sleep(self, name: str, duration: Seconds, item: Item | None) -> Any: ...
    def sleep_until(self, name: str, when: datetime, item: Item | None) -> Any: ...
    def wait_for(self, signal: str, timeout: Seconds | None, item: Item | None, expected: Any) -> Any: ...
    def receive(self, topic: str, timeout: Seconds | None, item: Item | None, expected: Any) -> Any: ...
    def gather(self, name: str, jobs: Sequence[NewJob], item: Item | None, *, return_exceptions: bool) -> Any: ...
    def wait_for_first(
        self, signals: Sequence[str], timeout: Seconds | None, item: Item | None, expected: Any
    ) -> Any: ...
    def restart(self, arguments: Mapping[str, object]) -> NoReturn: ...
    def key(self, name: str | None, item: Item | None) -> str: ...
    def now(self, item: Item | None) -> Any: ...
    def uuid(self, item: Item | None) -> UUID: ...
    def random(self, item: Item | None) -> float: ...
    def receive_until(
        self,
        topic: str,
        condition: Callable[[list[Any]], object],
        timeout: Seconds | None,
        item: Item | None,
        expected: Any,
    ) -> Any: ...
    def stream(self, name: str) -> StreamWriter: ...
    def spawn(
        self, name: str, function: Callable[..., Any], args: tuple[Any, ...], item: Item | None, limit: int | None
    ) -> JobBranch: ...
    def wait_all(self, branches: Iterable[JobBranch], *, return_exceptions: bool) -> Any: ...
    def wait_first(self, branches: Iterable[JobBranch]) -> Any: ...
    def timeout(self, duration: Seconds, item: Item | None) -> TimeLimit: ...
    def version(self) -> int: ...


type LibraryTransactionFactory = Callable[[], AbstractContextManager[Any]]
"""Begins a transaction in a library such as Django, and yields its psycopg connection. Leaving the block commits."""


class RunServices(Protocol):
    """What the worker does for a running job. Called from handler threads too."""

    def cancelled(self) -> bool:
        """Whether the run must stop: timeout, lost lease, operator, or drain deadline. This counts as seeing it."""
        ...

    @property
    def rehearsal(self) -> bool:
        """Whether this is a dry run."""
        ...

    @property
    def in_test(self) -> bool:
        """Whether no worker runs the handler, so the job's transactions are savepoints on the caller's connection."""
        ...

    @property
    def stands_in(self) -> bool:
        """Whether the caller's connection replaces the application's own, as in a test or a dry run."""
        ...

    @property
    def will_roll_back(self) -> bool:
        """Whether the run's transactions will be rolled back in any case, as in a dry run."""
        ...

    def transaction(self, lend: LibraryTransactionFactory | None = None) -> JobTransaction:
        """Return a new transaction that finishes the job. The handler uses `with` or `async with`.

        It uses a connection from the worker's pool, or the one that *lend* yields.
        """
        ...

    def batch_transaction(self, lend: LibraryTransactionFactory | None = None) -> JobTransaction:
        """Return a new transaction that finishes all jobs of the batch. *lend* is as in `transaction`."""
        ...

    def progress(self, share: float, note: str | None) -> None:
        """Record the progress, which is written to the database later. Never blocks."""
        ...

    def workflow_progress(self) -> tuple[float, str | None] | None:
        """The latest progress of a job with steps, which a step may have reported in an earlier run."""
        ...

    def set_state(self, value: object) -> None:
        """Record *value* as the job's state, which is written to the database later. Never blocks."""
        ...

    def set_result(self, value: object) -> None:
        """Keep *value* as the run's result."""
        ...

    def spent(self, cost: int) -> None:
        """Record *cost* as the run's actual cost for its rate limit."""
        ...

    @property
    def steps(self) -> Steps:
        """The steps of the run."""
        ...
