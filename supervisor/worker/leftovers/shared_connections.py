"""Decides when to reset the Django connections of a thread whose calls come from many runs.

Runs may overlap there: A enters `atomic()`, B enters it, A leaves and ends, and B commits for both. So an open
transaction proves nothing. Each run has a *hold* for what its calls have opened and not yet closed.

    a call opens a block, or changes the mode --> hold --a call undoes it--> nothing happens
                                                    '--its code has ended--> warning, and later the reset

Always true: if each run undoes its own changes, nothing is reset or reported. A hold's code has ended when its run has,
and so have the asyncio tasks that made the change, which may outlive the run. Code outside of a job never ends.

Elsewhere: what counts as a change (autocommit.py); Django's thread for async code (running/django_thread.py).
"""

import asyncio
import threading
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final, NamedTuple, TypeAlias, TypeVar

from supervisor.runtime.log import get_logger, owner
from supervisor.worker.leftovers import autocommit

T = TypeVar("T")
Call = TypeVar("Call", bound=partial[Any])
Run: TypeAlias = Any  # this package may not import state/run.py

_MAX_UNREPORTED_RUNS: Final = 1000

log = get_logger("worker")


class Caller(NamedTuple):
    """The code that has asked for a call. *run* is None outside of a job."""

    run: Run | None
    task: asyncio.Task[Any] | None

    @classmethod
    def current(cls) -> "Caller":
        """The code that calls this."""
        try:
            task = asyncio.current_task()
        except RuntimeError:  # this thread has no event loop
            task = None
        return cls(run if hasattr(run := owner(), "outcome") else None, task)


@dataclass(slots=True)
class _Hold:
    """What one run has changed and not yet undone.

    Attributes:
        active: The runs that were active at the change. They may have cursors or locks on the connection.
        depth: Its share of `autocommit.depths`.
        tasks: The asyncio tasks that have made the change.
    """

    active: list[Run]
    depth: int = 0
    tasks: set[asyncio.Task[Any]] = field(default_factory=set[asyncio.Task[Any]])
    is_reported: bool = False


@dataclass(slots=True)
class _Change:
    """A changed connection. *users* has the runs that have shared it since then, and whether each was reported."""

    holds: dict[Run | None, _Hold] = field(default_factory=dict[Run | None, _Hold])
    users: dict[Run, bool] = field(default_factory=dict[Run, bool])


class SharedConnections:
    """The connections of one thread. Only that thread may call `call` and `review`.

    Args:
        when: Tells the reader of the warning when the reset happens.
        active_runs: Returns the runs for which the reset of a change that is made now has to wait.
        has_calls: Whether a run has calls that wait for the thread.

    Attributes:
        changes: The changed connections, by alias.
    """

    def __init__(
        self,
        when: str,
        active_runs: Callable[[], list[Run]] = list,
        has_calls: Callable[[Run], bool] = lambda _: False,
    ) -> None:
        self._when = when
        self._active_runs = active_runs
        self._has_calls = has_calls
        self._calling: Run | None = None
        self._lock = threading.Lock()  # never held during a call or a reset
        self.changes: dict[str, _Change] = {}

    def call(self, caller: Caller, call: Callable[[], T]) -> T:
        """Make the *call*, after any reset that is due, and note what it changes."""
        self._calling = caller.run
        # Even without known changes a transaction may be open, because other event loops use the thread too.
        before = self.review() if self.changes else autocommit.depths()
        try:
            return call()
        finally:
            if (after := autocommit.depths()) or self.changes:
                self._note(caller, before, after)
            self._calling = None
            if self.changes:
                self.review()

    def review(self) -> dict[str, int]:
        """Report and reset what is due. Return the `autocommit.depths` after that."""
        depths = autocommit.depths()
        with self._lock:
            self.changes = {alias: change for alias, change in self.changes.items() if alias in depths}
        for alias in self.report():
            autocommit.reset(alias)
            del depths[alias]
            with self._lock:
                del self.changes[alias]
        return depths

    def report(self) -> set[str]:
        """Warn of the changes that ended code has left. Return the aliases to reset. Any thread may call this."""
        due: set[str] = set()
        with self._lock:
            for alias, change in self.changes.items():
                left = {run: hold for run, hold in change.holds.items() if run and self._has_ended(run, hold)}
                for run, hold in left.items():
                    if not hold.is_reported:
                        hold.is_reported = True
                        autocommit.warn_left(run, alias, self._when)
                    _warn_users(alias, change, run)
                    if all(other.outcome is not None for other in hold.active):
                        due.add(alias)
        return due

    def _has_ended(self, run: Run, hold: _Hold) -> bool:
        if run.outcome is None or run is self._calling or self._has_calls(run):
            return False
        return all(task is run.task or task.done() for task in hold.tasks)

    def _note(self, caller: Caller, before: dict[str, int], after: dict[str, int]) -> None:
        with self._lock:
            self.changes = {alias: self.changes.get(alias) or _Change() for alias in after}
            for alias, change in self.changes.items():
                users = [] if caller.run is None else [caller.run]
                if opened := after[alias] - before.get(alias, 0):
                    hold = change.holds.pop(caller.run, None) or _Hold(self._active_runs())
                    hold.depth += opened
                    hold.tasks = {task for task in (*hold.tasks, caller.task) if task is not None and not task.done()}
                    if hold.depth > 0:
                        change.holds[caller.run] = hold
                        users = [*hold.active, *users]
                for run in users:
                    if len(change.users) < _MAX_UNREPORTED_RUNS:
                        change.users.setdefault(run, False)


def _warn_users(alias: str, change: _Change, by: Run) -> None:
    for run, is_reported in change.users.copy().items():
        if run is by or run in (by.batch_runs or ()):
            continue
        if not is_reported:
            change.users[run] = True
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
            del change.users[run]


changed_in_executor: Final[dict[int, SharedConnections]] = {}
"""By thread of the loop's executor: its connections, while one of them is changed."""


def call_in_executor(caller: Caller, call: Callable[[], T]) -> T:
    """Make a *call* in a thread of the loop's executor."""
    thread = threading.get_ident()
    if (connections := changed_in_executor.get(thread)) is None:
        connections = SharedConnections("before its thread runs another call")
    try:
        return connections.call(caller, call)
    finally:
        if connections.changes:
            changed_in_executor[thread] = connections
        else:
            changed_in_executor.pop(thread, None)


class ExecutorCall(partial[Any]):
    """A call that may use Django's connections. It is a partial, because patches/stacks.py looks for its context."""

    _caller: Caller

    @classmethod
    def of(cls, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> "ExecutorCall":
        """The call of *function* by the current run."""
        call = cls(function, *args, **kwargs)
        call._caller = Caller.current()
        return call

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        return call_in_executor(self._caller, super().__call__)


def report_left_in_executor() -> None:
    """Warn of the changes that ended runs have left in the threads of the executor."""
    for connections in changed_in_executor.copy().values():
        connections.report()
