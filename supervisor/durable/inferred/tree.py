"""The branch tree of a run whose tasks, threads and timers are detected by the patches.

Always true: the patches act only on a branch that `outside_of_steps` returns, and so never on a strict handler.

Elsewhere: the base classes (branches/tree.py).
"""

from __future__ import annotations

import asyncio
import math
import sys
import zlib
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from functools import cached_property
from typing import TYPE_CHECKING, Any, Final, cast

from supervisor.durable.branches.tree import Branch, Tree, here, running
from supervisor.durable.inferred.first_run import Early
from supervisor.durable.inferred.marks import BlindSpots, TaskMarks, label_of, name_of
from supervisor.durable.journal.call import Call, Timer
from supervisor.model.job import Job

if TYPE_CHECKING:
    from supervisor.durable.inferred.busy_branches import Alarm
    from supervisor.durable.inferred.conductor import InferredConductor
    from supervisor.durable.inferred.later_run import EarlierRuns

_MOST_WITHOUT_STEPS: Final = 1000


def outside_of_steps(thread: int | None = None) -> WatchedBranch | None:
    """Return the branch of the caller, or of *thread*, if it is watched and not inside a step."""
    branch = running.get(thread or here()) if running else None
    if type(branch) is not WatchedBranch or branch.call is not None:
        return None
    return branch if branch.tree.watched and not branch.tree.over else None


def errors_being_handled(branch: Branch) -> tuple[BaseException, ...]:
    """Return the exceptions that the calling *branch* is handling, or that its ancestors were when they started it."""
    inherited = branch.started_while_handling if isinstance(branch, WatchedBranch) else ()
    return inherited if (error := sys.exception()) is None else (*inherited, error)


@contextmanager
def as_handler() -> Iterator[WatchedTree]:
    """For probes: make the patches treat this package as handler code inside the block."""
    tree, key = WatchedTree("supervisor", 0), here()
    tree.watched, tree.is_probe, running[key] = True, True, tree.root
    tree.root.task = key if isinstance(key, asyncio.Task) else None
    try:
        yield tree
    finally:
        del running[key]


class WatchedBranch(Branch):
    """A branch of a `WatchedTree`."""

    tree: WatchedTree
    knows_job = False
    """Whether its function is an inner one, or has the `Job` among its arguments."""
    lacks_hash = False
    """Whether the application started the branch, but a third-party factory created its task."""
    starts: WatchedBranch | None = None
    """The branch whose task this branch is currently creating."""
    started_while_handling: tuple[BaseException, ...] = ()
    """The exceptions whose `except` or `finally` blocks have started the branch."""

    @property
    def belongs(self) -> bool:
        """Whether the branch is terminated with the run. None is if a step was expected but never called."""
        # A branch without access to the job may be meant to serve other jobs too.
        of_job = self.durable or (self.own and (self.knows_job or self.is_awaited))
        return of_job and (self.tree.root.durable or not self.tree.expects_step)

    @property
    def is_awaited(self) -> bool:
        """Whether something waits for its end, apart from the callback of branch_tasks.py."""
        return self.pool is not None or len(self.callbacks) > 1

    def drops_error(self, joins: set[object]) -> bool:
        """The error of a thread is dropped if `result()` has not raised it again."""
        if self.task is not None or self.is_spawned or self.error is None:
            return super().drops_error(joins)
        top = self.error.__traceback__
        return top is None or top.tb_frame.f_globals.get("__name__") in ("concurrent.futures.thread", "threading")

    @property
    def callbacks(self) -> list[object]:
        """The done callbacks of the branch's task."""
        return [one for one, _ in getattr(self.task, "_callbacks", None) or ()]

    @property
    def fingerprint(self) -> int:
        """A hash for its task or future that is the same in all runs. So a set of them has the same order."""
        return zlib.crc32(f"{self.tree.job_id}{self.lineage.name}".encode())

    @property
    def has_ordered_end(self) -> bool:
        """Whether the branch's end is sequenced. Of many tasks without steps, as in a crawl, only the first are."""
        return self.own and not self.serves and (self.durable or self.ordinal <= _MOST_WITHOUT_STEPS)


class WatchedTree(Tree):
    """The branches of one run with inferred replay."""

    branch_class = WatchedBranch
    strayed = False
    watched = False
    """Whether the patches act on it."""
    expects_step = False
    """Whether the handler returned without calling a step, but a branch seems about to call one."""
    conductor: InferredConductor | None = None
    earlier: EarlierRuns | None = None
    """None in the first run of a job."""
    early: Early | None = None
    """The events that occurred while there was no conductor."""

    def __init__(self, package: str, job_id: int) -> None:
        super().__init__(package, job_id)
        self.blind = BlindSpots()
        self.threads: dict[Future[Any], Call] = {}
        """The work that step functions have submitted to thread pools."""
        self.alarms: list[Alarm] = []
        self.dormant: dict[Timer, Callable[[], None]] = {}
        """The timeouts that libraries have set, each with the callback that hands it to the journal."""

    @property
    def has_interrupted_step_threads(self) -> bool:
        """Whether a thread is still working for an interrupted step. Threads of other steps may keep running."""
        return bool(self.threads) and any(_was_cut_short(call) for call in list(self.threads.values()))

    @cached_property
    def marks(self) -> TaskMarks:
        """Names the tasks of `as_completed`."""
        return TaskMarks(self.blind)

    def spawn(self, parent: Branch, label: str, mark: str = "", *, own: bool = True, ordinal: int = 0) -> WatchedBranch:
        """Register a branch, and the exceptions that *parent* is handling. Python does not pass those on."""
        branch = cast("WatchedBranch", super().spawn(parent, label, mark, own=own, ordinal=ordinal))
        if self.conductor is not None and self.conductor.failed:
            branch.started_while_handling = errors_being_handled(parent)
        return branch

    def notice(
        self, parent: Branch, function: Any, args: Iterable[object], *, own: bool, mark: tuple[str, int] = ("", 0)
    ) -> WatchedBranch:
        """Register that *parent* starts *function*, or a coroutine, as a task or in a thread."""
        branch = self.spawn(parent, label_of(function), mark[0], own=own, ordinal=mark[1])
        inner = "<" in name_of(function, "__qualname__")
        branch.knows_job = own and (inner or any(type(one) is Job for one in args))
        return branch

    def suspends(self, future: Any) -> None:
        """Set `strayed` unless *future* only awaits tasks, whose ends the journal sequences anyway."""
        if (gathered := getattr(future, "_children", None)) is None:
            self.strayed = not isinstance(future, asyncio.Task)
        else:
            self.strayed = not all(isinstance(one, asyncio.Task) for one in gathered)

    def so_far(self) -> Early:
        """Return `early`, creating it on first use. This is thread-safe."""
        return self.early or vars(self).setdefault("early", Early())


def _was_cut_short(call: Call) -> bool:
    """Return whether a cancellation or a timeout may have interrupted an attempt of *call*."""
    timed_out = isinstance(call.error, TimeoutError) or (call.limit_at < math.inf and call.stored.failures > 0)
    return timed_out or call.cancelled_at is not None
