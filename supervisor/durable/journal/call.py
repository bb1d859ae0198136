"""One call of a handler to the journal: a step, a transaction, a wait, a time limit, or the end of a branch.

Elsewhere: what becomes of it (journal.py, branches/conductor.py).
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Generator, Sequence
from datetime import datetime
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from supervisor.db.queries.steps import StoredStep, step_of
from supervisor.db.schema.constants import BRANCH_END_STEP, TIMER_STEP
from supervisor.durable.journal.origin import NO_DIGEST
from supervisor.errors import InvalidStep
from supervisor.model.steps import MAX_STEP_BYTES, WAITS
from supervisor.runtime.suggestions import quoted

if TYPE_CHECKING:
    from supervisor.durable.branches.tree import Branch
    from supervisor.model.claims import ClaimedJob
    from supervisor.model.compensation import Compensation
    from supervisor.model.new_job import NewJob

TIMER: Final = TIMER_STEP
"""The name under which time limits are stored."""
BRANCH_END: Final = BRANCH_END_STEP
CANCELLED: Final = 0
"""The `seen` of a step that the handler has cancelled."""
UNSTORABLE: Final = "the function ran, but what it returned cannot be stored"
"""How the stored error of such a step begins, since release 0.3.0."""

TIMERS_PER_CALL: Final = 1000


Procedure: TypeAlias = Generator[Any, Any, Any]
"""Carries out a call, on the event loop or in a thread. It yields a coroutine to await, or an `Invocation`."""


class Call:
    """What a branch has asked for."""

    step: StoredStep | None = None
    """What is stored about it, or is about to be."""
    has_row = False
    replaces: StoredStep | None = None
    """The stored step that it repeats, because that is outdated (outdated.py)."""
    receiver: Branch | None = None
    """The branch that awaits it. That may be a task which `branch` has started for it."""
    future: asyncio.Future[Call] | None = None
    """Is resolved when the receiver may go on: with the outcome, or to run the step's function."""
    delivered = False
    """Whether the receiver has got the outcome."""
    error: BaseException | None = None
    """What the receiver has got instead of a value."""
    handled = False
    """Whether it is certain that the handler has acted on `error`."""
    cancelled_at: int | None = None
    """The journal's count when the handler cancelled it."""
    due = math.inf
    """When its wait or its pause ends (monotonic)."""
    took_s = 0.0
    """For how long earlier runs had to wait for its outcome."""
    coroutine_id = 0
    item: int | str | None = None
    """What it is for, if the handler has said so."""
    use = 0
    """Which use of its name for that item it is, in all branches together."""
    interrupted = False
    """Whether `job.timeout` or `JobBranch.cancel` has tried to end it."""
    in_series = False
    """Whether a library has made it for `branch` (inferred/series.py)."""

    # For the next note about it:
    ran_s: float | None = None
    """How long it took; None if the note is not about a try that has just ended."""
    error_text: str | None = None
    pause_s: float | None = None

    # A step:
    key: str | None = None
    """The key that the branch has taken for it beforehand."""
    find_after: float | None = None
    """None if the step has no `find`."""
    announced = False
    """Whether its start is stored before its function is called: `find` and follow-ups have to know of a lost call."""
    compensation: Compensation | None = None
    in_doubt = False
    """Whether an earlier call of its function may have had its effect."""
    has_not_happened = False
    """Whether an operator has said that it has had no effect."""
    bound: str | None = None
    """In a workflow, the digest of the arguments that `functools.partial` has bound to its function."""
    only_asks = False
    """Whether its function has no effect if it fails."""
    max_bytes = MAX_STEP_BYTES
    limit_at = math.inf
    """When the present try of its function has used up its time (monotonic)."""
    taken_up = False
    """Whether this run has begun to try it."""
    this_try: object = None
    """Stands for the try whose function runs now."""

    # A wait:
    until: datetime | None = None
    for_s: float | None = None
    signal: str | None = None
    jobs: Sequence[NewJob] | None = None
    job_digests: Sequence[str] = ()
    """Of its jobs, in the handler's order. `jobs` has the order in which they are stored."""
    rivals: Sequence[Call] = ()
    """The waits of which only the first to end counts, this one included."""

    def __init__(self, branch: Branch, name: str, kind: str, digest: str = NO_DIGEST) -> None:
        self.branch = branch
        self.name = name
        self.family = branch.tree.family_of(name)
        self.kind = kind
        self.digest = digest
        self.waits = kind in WAITS
        """Whether it has no function to run."""
        self.is_action = kind != "branch" and name != TIMER
        """Whether the handler has asked for it. Other calls only have a place in the order of events."""
        self.asked_at = time.monotonic()
        self.count()

    def count(self) -> None:
        """Take the next turn of its name in its branch."""
        self.lineage = lineage = self.branch.lineage
        self.turn = lineage.use(self.family)
        self.nth = lineage.calls = lineage.calls + 1

    def uncount(self) -> None:
        """Undo `count`."""
        self.lineage.uses[self.family] -= 1
        self.lineage.calls -= 1

    def ends(self, state: str, value: str | None, ran_s: float, error_text: str | None = None) -> None:
        """Note what has come of it, or of a try of it."""
        step = self.stored
        seen = None if self.cancelled_at is None else step.seen
        self.step = step_of(*step[:4], state, value, step.failures, step.origin, seen, identity=step.identity)
        self.ran_s, self.error_text = ran_s, error_text

    def take_up(self, read_at: float) -> float:
        """Prepare a try of its function, and return the seconds that must pass first.

        Args:
            read_at: When the stored steps were read (monotonic).
        """
        step, seconds = self.stored, 0.0
        if self.has_row and not self.taken_up:
            self.in_doubt = step.state == "begun" or step.value is not None
            self.has_not_happened = not self.in_doubt
            if step.left_s is not None:
                seconds = read_at + step.left_s - time.monotonic()
            elif step.state == "begun":  # its process has died, or it was cancelled
                seconds = self.find_after or 0.0
        self.taken_up = True
        self.step = step_of(*step[:4], "begun", None, step.failures, step.origin, identity=step.identity)
        self.pause_s = None
        return seconds

    @property
    def stored(self) -> StoredStep:
        """`step`, for callers that know that there is one."""
        assert self.step is not None
        return self.step

    def is_overdue(self) -> bool:
        """Whether the present try has used up its time."""
        return time.monotonic() >= self.limit_at

    @property
    def label(self) -> str:
        """Its name as operators write it."""
        return self.name if self.step is None else label_of(self.step)

    def unanswered(self, job: ClaimedJob, reason: str) -> InvalidStep:
        """The error for a step whose value a person has to give."""
        command = f"supervisor jobs answer {job.id} {quoted(self.label)} --value JSON"
        return InvalidStep(job.kind, self.label, f"{reason}. To supply the step's result yourself, run: {command}")


class OrderedEvent(Call):
    """What happens to a branch that does not wait for it. It has a place in the order of outcomes."""

    def fire(self) -> None:
        """Let it happen: it is its turn."""
        raise NotImplementedError


class Timer(OrderedEvent):
    """A time limit. It is a wait that is stored only if it fires, or if the job leaves its worker."""

    def __init__(self, branch: Branch, for_s: float) -> None:
        super().__init__(branch, TIMER, "sleep", f"{NO_DIGEST}{for_s:.2g}")
        self.due = self.asked_at + for_s
        self.for_s = for_s
        self.receiver = branch

    @property
    def outlasts_run(self) -> bool:
        """Whether it goes on counting when the job leaves its worker."""
        return True

    @property
    def blocks_steps(self) -> bool:
        """Whether no new step begins under it once it is due. In its first run, asyncio's own rules decide."""
        return self.has_row

    def count(self) -> None:
        """Take a turn after the branch's latest call. Code between the steps may set more limits in another run."""
        self.lineage = lineage = self.branch.lineage
        first = lineage.calls * TIMERS_PER_CALL
        self.turn = lineage.uses[TIMER] = max(first, lineage.uses.get(TIMER, 0)) + 1

    def uncount(self) -> None:
        """Undo `count`."""
        self.lineage.uses[TIMER] -= 1


class Hold(Call):
    """A branch that waits until it may go on. Nothing is stored about it."""

    @property
    def ready_at(self) -> float:
        """Since when it may go on, by `Interruptions.tick`. Infinite if it may not."""
        return 0

    def __init__(self, branch: Branch) -> None:
        super().__init__(branch, "hold", "branch")
        self.receiver = branch

    def count(self) -> None:
        """Take no turn: not each run makes this call."""
        self.lineage = self.branch.lineage


def label_of(step: StoredStep) -> str:
    """The name of *step* as operators write it."""
    return step.name if step.number == 1 else f"{step.name}#{step.number}"


class Unsure(Exception):
    """This run cannot be sure that it does what the handler would do in memory. The job stops at *step*."""

    def __init__(self, step: StoredStep, reason: str) -> None:
        super().__init__(step, reason)
        self.step = label_of(step)
        self.reason = reason

    def for_job(self, job: ClaimedJob) -> InvalidStep:
        """The error that *job* ends with."""
        again = f"After you have fixed the handler, continue the job with: supervisor jobs retry {job.id}"
        return InvalidStep(job.kind, self.step, f"{self.reason}. {again}")
