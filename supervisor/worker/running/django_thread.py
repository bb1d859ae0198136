"""Supervises the one thread in which Django runs the synchronous code of all async jobs, and its connections.

`sync_to_async`, and so the async ORM, passes each call to the event loop's `run_in_executor`. Once Django is
imported, the worker's own loop object has `DjangoThread` as that method, which therefore knows whose call runs and
whose calls wait (patches/django_internals.py).

    a run times out while its call runs      it keeps its slot until the call returns, or the parent kills the worker
    it times out while its call waits        it is not charged if its function had not begun. If the thread is occupied
                                             by a call that an ended run has abandoned, a warning names that run
    a run leaves the autocommit mode changed the connection is reset once the runs active at the change have ended

Always true: each call runs in the same thread, in the same order and on the same connection as without this module.

Elsewhere: changed connections (leftovers/shared_connections.py); broken and idle ones (leftovers/frameworks.py); the
kill (parent/workers/watchdogs/timeout_watchdog.py).
"""

import asyncio
import sys
from collections.abc import Callable, Mapping
from concurrent.futures import Executor, Future
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple

from supervisor.patches.django_internals import route_executor_calls
from supervisor.runtime.log import get_logger
from supervisor.worker.leftovers import autocommit
from supervisor.worker.leftovers.frameworks import django_connections
from supervisor.worker.leftovers.shared_connections import (
    Caller,
    SharedConnections,
    changed_in_executor,
    report_left_in_executor,
)
from supervisor.worker.state.run import Run, RunKey

_TIMEOUT_REASONS: Final = ("timeout", "frozen", "no_thread")
_RELEASE_EVERY_S: Final = 1.0


class _Call(NamedTuple):
    run: Run | None
    result: asyncio.Future[Any]


class DjangoThread:
    """What one worker knows about that thread. *running* has the worker's runs.

    Attributes:
        connections: The thread's connections.
        changed_in_executor: The changed connections of the loop's other threads.
    """

    def __init__(self, running: Mapping[RunKey, Run]) -> None:
        self._running = running
        self._executor: Executor | None = None
        self._calls: dict[Future[Any], _Call] = {}  # those that wait or run
        self._loop = asyncio.get_running_loop()
        self._is_attached = False
        self.connections = SharedConnections(
            "as soon as the async jobs that were running at the change have ended", self._active_runs, self._has_calls
        )
        self.changed_in_executor = changed_in_executor
        self._reported: _Call | None = None

    def attach(self) -> None:
        """Begin to supervise the thread, once Django has its settings."""
        if not self._is_attached and django_connections() is not None:
            self._is_attached = True
            route_executor_calls(self._loop, self._run_in_executor)
            autocommit.watch_new_connections()

    def _run_in_executor(self, executor: Executor | None, func: Callable[..., Any], *args: Any) -> asyncio.Future[Any]:
        if executor is None or not _is_djangos(executor):
            return type(self._loop).run_in_executor(self._loop, executor, func, *args)
        self._executor = executor
        caller = Caller.current()
        work = executor.submit(partial(self.connections.call, caller, partial(func, *args)))
        result = asyncio.wrap_future(work, loop=self._loop)
        self._calls[work] = _Call(caller.run, result)
        work.add_done_callback(self._calls.pop)
        return result

    # ---- timeouts

    def note_timeout(self, run: Run) -> bool:
        """Note that the timeout of *run* has passed. Return whether the run only waits for the call of another."""
        if (occupant := self._call_ahead_of(run)) is None:
            return False
        is_abandoned = occupant.result.cancelled() and occupant is not self._reported
        if is_abandoned and occupant.run is not None and occupant.run.outcome is not None:
            self._reported = occupant
            get_logger("worker").warning(
                "job.left_call",
                **autocommit.job_fields(occupant.run),
                reason="a sync_to_async call of this job still occupies Django's thread for async code, although the "
                f"job has ended. Job {run.job.id} has timed out while it waited for that thread",
                remedy="give the call its own timeout, because cancelling cannot stop it. If it hangs, restart the "
                "supervisor",
            )
        return True

    async def wait_if_timed_out(self, run: Run) -> None:
        """If *run* has timed out, wait while its call occupies the thread. Cancelling a task cannot stop that call."""
        if run.stop_reason not in _TIMEOUT_REASONS or not run.all_stopped or not self._calls_of(run):
            return
        with suppress(asyncio.CancelledError):  # the run has its error already, and must get its outcome
            await asyncio.sleep(0)  # the cancellation withdraws the calls that have not begun
            for work in (work for work in self._calls_of(run) if work.running()):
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
        """Have the thread report and reset the changed connections that are due. Any thread may call this."""
        if self._executor is not None:
            self._executor.submit(self.connections.review)

    def note_run_ended(self) -> None:
        """Report what a run has left in any thread, and reset what is due in this one."""
        if self.connections.changes:
            self.review_soon()
        report_left_in_executor()

    def _active_runs(self) -> list[Run]:
        return [run for run in list(self._running.values()) if run.outcome is None and _may_use_thread(run)]

    def _has_calls(self, run: Run) -> bool:
        return not all(work.done() for work in self._calls_of(run))


def _may_use_thread(run: Run) -> bool:
    return run.handler is not None and (run.handler.is_async or run.awaited_task is not None)


def _is_djangos(executor: Executor) -> bool:
    asgiref = sys.modules.get("asgiref.sync")
    return asgiref is not None and executor is asgiref.SyncToAsync.single_thread_executor
