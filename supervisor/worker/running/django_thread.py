"""Supervises the one thread in which Django runs the synchronous code of all async jobs, and its connections.

`sync_to_async`, and so the async ORM, passes each call to the event loop's `run_in_executor`. `WorkerLoop` lets such a
call go through `DjangoThread`, which therefore knows whose call runs and whose calls wait.

    a run times out while its call runs      it keeps its slot until the call returns, or the parent kills the worker
    it times out while its call waits        it is not charged if its function had not begun. If the thread is occupied
                                             by a call that an ended run has abandoned, the worker is replaced
    a call changes the autocommit mode       the connection is reset once the runs that were active then have ended

Always true: each call runs in the same thread, in the same order and on the same connection as without this module.

Elsewhere: what counts as a change, and the other threads (leftovers/autocommit.py); broken and idle connections
(leftovers/frameworks.py); the kill (parent/workers/watchdogs/timeout_watchdog.py).
"""

import asyncio
import sys
from collections.abc import Callable, Mapping
from concurrent.futures import Executor, Future
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, NamedTuple

import uvloop

from supervisor.runtime.log import get_logger, owner
from supervisor.worker.leftovers import autocommit
from supervisor.worker.leftovers.frameworks import django_connections
from supervisor.worker.state.run import Run, RunKey

_TIMEOUT_REASONS: Final = ("timeout", "frozen", "no_thread")
_RELEASE_EVERY_S: Final = 1.0
_MAX_UNREPORTED_RUNS: Final = 1000

log = get_logger("worker")


class _Call(NamedTuple):
    run: Run | None
    result: asyncio.Future[Any]


@dataclass(slots=True)
class _Change:
    """A connection that is not in the autocommit mode of the settings.

    Attributes:
        by: The run that has changed it. None if other code has, such as a start hook.
        active: The runs that were active then. They may have cursors or locks on the connection.
        overlapping: The other runs that have shared the changed connection, and whether each was reported.
    """

    by: Run | None
    active: list[Run]
    overlapping: dict[Run, bool]
    is_reported: bool = False


class DjangoThread:
    """What one worker knows about that thread. *running* has the worker's runs.

    Attributes:
        changes: The changed connections, by alias. Only Django's thread writes them.
        replace_worker: Called with the reason if only a new process can free the thread.
    """

    def __init__(self, running: Mapping[RunKey, Run]) -> None:
        self._running = running
        self._executor: Executor | None = None
        self._calls: dict[Future[Any], _Call] = {}  # those that wait or run
        self.changes: dict[str, _Change] = {}
        self.replace_worker: Callable[[str], None] = lambda _: None
        if isinstance(loop := asyncio.get_running_loop(), WorkerLoop):
            loop.django_thread = self

    def submit(
        self, executor: Executor, call: Callable[[], Any], loop: asyncio.AbstractEventLoop
    ) -> asyncio.Future[Any]:
        """Queue the caller's *call* for the thread, which belongs to *executor*."""
        self._executor = executor
        run = caller if isinstance(caller := owner(), Run) else None
        work = executor.submit(self._call, run, call)
        result = asyncio.wrap_future(work, loop=loop)
        self._calls[work] = _Call(run, result)
        work.add_done_callback(self._calls.pop)
        return result

    # ---- timeouts

    def note_timeout(self, run: Run) -> bool:
        """Note that the timeout of *run* has passed. Return whether the run only waits for the call of another."""
        if (occupant := self._call_ahead_of(run)) is None:
            return False
        if occupant.run is not None and occupant.run.outcome is not None and occupant.result.cancelled():
            job = occupant.run.job
            self.replace_worker(
                f"job {run.job.id} has timed out while it waited for Django's thread for async code. A sync_to_async "
                f"call of job {job.id} ({job.kind}) still occupies that thread, although the job has ended"
            )
        return True

    async def wait_if_timed_out(self, run: Run) -> None:
        """If *run* has timed out, wait while its call occupies the thread. Cancelling a task cannot stop that call."""
        if run.stop_reason not in _TIMEOUT_REASONS or not run.all_stopped or not self._calls_of(run):
            return
        with suppress(asyncio.CancelledError):  # the run has its error already, and must get its outcome
            await asyncio.sleep(0)  # the cancellation withdraws the calls that have not begun
            for work in filter(Future.running, self._calls_of(run)):
                ended = asyncio.gather(asyncio.wrap_future(work), return_exceptions=True)
                while not (await asyncio.wait([ended], timeout=_RELEASE_EVERY_S))[0]:
                    self._release_protected_runs()

    def _release_protected_runs(self) -> None:
        """The parent would not kill the worker while these wait, and they would wait for ever."""
        for run in list(self._running.values()):
            if run.protected and run.is_before_function and self._call_ahead_of(run) is not None:
                run.stop("no_thread")

    def _calls_of(self, run: Run) -> list[Future[Any]]:
        first = (run.batch_runs or [run])[0]
        return [work for work, call in self._calls.copy().items() if call.run is first]

    def _call_ahead_of(self, run: Run) -> _Call | None:
        """The call of another run that occupies the thread, if a call of *run* waits for it."""
        if not (own_calls := self._calls_of(run)):
            return None
        return next(
            (call for work, call in self._calls.copy().items() if work.running() and work not in own_calls), None
        )

    # ---- autocommit

    def review_soon(self) -> None:
        """Have the thread report and reset the `changes` that are due. Any thread may call this."""
        if self._executor is not None:
            self._executor.submit(self._review)

    def _call(self, run: Run | None, call: Callable[[], Any]) -> Any:
        if self.changes:
            self._review()
            for change in self.changes.values():
                if run is not None and run is not change.by and len(change.overlapping) < _MAX_UNREPORTED_RUNS:
                    change.overlapping.setdefault(run, False)
        try:
            return call()
        finally:
            if (changed := autocommit.changed_connections()) or self.changes:
                self.changes = {
                    wrapper.alias: self.changes.get(wrapper.alias) or self._new_change(run) for wrapper in changed
                }
                self._review()

    def _new_change(self, by: Run | None) -> _Change:
        active = [run for run in list(self._running.values()) if run.outcome is None and _may_use_thread(run)]
        own_runs = () if by is None else by.batch_runs or (by,)
        return _Change(by, active, {run: False for run in active if run not in own_runs})

    def _review(self) -> None:
        changed = {wrapper.alias: wrapper for wrapper in autocommit.changed_connections()}
        for alias, change in self.changes.copy().items():
            if change.by is not None and change.by.outcome is not None:  # until then, it may restore the mode itself
                _report(alias, change, change.by)
                if alias in changed and all(run.outcome is not None for run in change.active):
                    autocommit.reset(changed.pop(alias))
            if alias not in changed:
                del self.changes[alias]


def _may_use_thread(run: Run) -> bool:
    return run.handler is not None and (run.handler.is_async or run.awaited_task is not None)


def _report(alias: str, change: _Change, by: Run) -> None:
    if not change.is_reported:
        change.is_reported = True
        autocommit.warn_left(by, alias, "as soon as the async jobs that were running at the change have ended")
    for run, is_reported in change.overlapping.copy().items():
        if not is_reported:
            change.overlapping[run] = True
            log.warning(
                "job.writes_in_doubt",
                **autocommit.job_fields(run),
                alias=alias,
                changed_by=by.job.id,
                reason=f"the job has shared Django's connection with job {by.job.id} ({by.job.kind}), which has "
                "left it in a transaction or in another autocommit mode. Its writes may be lost, even if it succeeds",
                remedy="check what the job has written, and correct the other job",
            )
        if run.outcome is not None:
            del change.overlapping[run]


class WorkerLoop(uvloop.Loop):
    """The event loop of a worker."""

    django_thread: DjangoThread | None = None

    def run_in_executor(self, executor: Any, func: Any, *args: Any) -> Any:  # type: ignore[override]
        """Call *func* in a thread of *executor*, as every loop does."""
        if executor is not None and self.django_thread is not None and _is_djangos(executor):
            return self.django_thread.submit(executor, partial(func, *args), self)
        return super().run_in_executor(executor, func, *args)


def _is_djangos(executor: Executor) -> bool:
    asgiref = sys.modules.get("asgiref.sync")
    return (
        asgiref is not None
        and executor is asgiref.SyncToAsync.single_thread_executor
        and django_connections() is not None
    )
