"""All that the engine needs from its surroundings. A worker, a test and `supervisor check` each provide it.

    HostedRun   one claimed job: what it is, whether it must stop, and how it ends
    Store       where steps are kept
    Host        what all runs share

Elsewhere: those of a worker (worker/run.py, durable/worker/step_store.py, worker/job_services.py); the stores of tests
(inline/job_services.py).
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from typing import TYPE_CHECKING, Any, Protocol, TypeVar

if TYPE_CHECKING:
    from supervisor.db.queries.gathering import GatheredJob
    from supervisor.db.queries.steps import StepNote, StoredStep, Wait, WaitAnswer
    from supervisor.db.queries.streams import StreamChange
    from supervisor.durable.sites import StepCalls
    from supervisor.model.claims import ClaimedJob
    from supervisor.model.handler import Handler
    from supervisor.model.new_job import NewJob
    from supervisor.model.outcome import Outcome
    from supervisor.model.run_services import Lend

T = TypeVar("T")


class HostedRun(Protocol):
    """One run of a job. `Run` in worker/run.py describes the attributes."""

    # The engine reads these:
    job: ClaimedJob
    key: tuple[int, int]
    handler: Handler[...] | None
    task: asyncio.Task[None] | None
    deadline: float
    stop_reason: str | None
    lost: bool
    finished: bool
    ends_on: Any

    # It sets these:
    leaves: Outcome | None
    handled: str | None
    ended_in_step: bool
    result: str | None
    calls: StepCalls | None

    def stop(self, why: str) -> bool:
        """Ask the handler to stop."""
        ...

    def lost_program(self, error: BaseException) -> bool:
        """Whether *error* may come from the stop of the service, which has ended a program. The run is then stopped."""
        ...

    def check_whole(self) -> None:
        """Raise CancelledError if the work of the run may be incomplete, because its programs were ended."""
        ...


class Store(Protocol):
    """Where the steps of runs are stored. The statements raise LeaseLost if the run has lost its job."""

    streams_live: bool
    """Whether chunks are stored as they come, on `loop`. Otherwise they are stored with the next step."""
    in_test: bool
    """Whether no worker runs the handler."""
    skips_time: bool
    """Whether waits end before their time, as in a test. `job.now()` then moves on with them."""

    @property
    def loop(self) -> asyncio.AbstractEventLoop | None:
        """The event loop that other work shares, and that no call may block."""
        ...

    async def store(self, run: HostedRun, notes: Sequence[StepNote]) -> None:
        """Store *notes*, and return when they are stored."""
        ...

    async def load(self, run: HostedRun) -> list[StoredStep]:
        """The steps that the job has begun."""
        ...

    async def wait(self, run: HostedRun, waits: Sequence[Wait]) -> list[WaitAnswer]:
        """Let *run* wait in just these steps, and learn which are over."""
        ...

    async def start_afresh(self, run: HostedRun, payload: str, headers: Mapping[str, object]) -> None:
        """Forget the steps of the job, and give it *payload* and further *headers*."""
        ...

    async def write_streams(self, run: HostedRun, changes: Sequence[StreamChange]) -> None:
        """Store what *run* has written to streams."""
        ...

    async def gather(self, run: HostedRun, name: str, number: int, jobs: Sequence[NewJob]) -> None:
        """Enqueue *jobs* for a stored step, unless that has happened. Call it in each run that waits for them.

        Raises:
            InvalidStep: The jobs are refused, and none was enqueued.
            LeaseLost: The run has lost its job.
        """
        ...

    async def gathered(
        self, run: HostedRun, name: str, number: int, ids: Sequence[int] | None = None
    ) -> list[GatheredJob]:
        """How the jobs of a step have ended, in their order. A step that is done no longer knows its *ids*."""
        ...

    def finish(self, work: Awaitable[T]) -> T:
        """Await *work* of the conductor for a plain handler. All such work of a run is on one event loop."""
        ...

    def await_for_thread(self, work: Awaitable[T]) -> T:
        """Await what the function of a step has returned in a thread."""
        ...

    def draining(self) -> bool:
        """Whether the worker is about to exit."""
        ...

    def holds(self) -> bool:
        """Whether the worker certainly holds its leases."""
        ...


class Commit(AbstractContextManager[Any], AbstractAsyncContextManager[Any], Protocol):
    """A transaction that yields its connection. Its end commits, and an error rolls back."""

    was_sent: bool
    """Whether its commit was sent, and no answer has said that the run has lost its job."""


class Host(Protocol):
    """What all runs share."""

    @property
    def steps(self) -> Store:
        """Where steps are kept."""
        ...

    @property
    def handlers(self) -> Mapping[str, Handler[...]]:
        """The handlers by their kinds. They say which types the results of gathered jobs have."""
        ...

    @property
    def schema(self) -> str:
        """The schema of the queue."""
        ...

    def transaction(self, run: HostedRun, note: Callable[[], StepNote], lend: Lend | None) -> Commit:
        """A transaction whose last statement stores what *note* returns, on a pool's connection or that of *lend*."""
        ...

    def in_its_thread(self, function: Callable[..., Any], around: Callable[..., Any]) -> Callable[..., Any] | None:
        """If the async *function* only hands a plain one to a thread: one that calls `around(plain)` there."""
        ...

    def span(self, what: str, name: str, number: int) -> AbstractContextManager[None]:
        """A block in which *what* (step, find, transaction) is traced."""
        ...

    def kill_after(self, run: HostedRun, deadline: float) -> AbstractContextManager[None]:
        """A block that gets its process killed if it goes on long after *deadline* (monotonic)."""
        ...

    def thread_ends(self) -> None:
        """The caller is the thread of a branch, and is about to end."""
        ...

    def open_connections(self) -> Collection[Any]:
        """The connections of frameworks on which the handler has begun a transaction in this thread."""
        ...


def finish_on(loop: asyncio.AbstractEventLoop, work: Awaitable[T]) -> T:
    """Await *work* on *loop*, which runs in another thread."""

    async def awaited() -> T:
        return await work

    return asyncio.run_coroutine_threadsafe(awaited(), loop).result()
