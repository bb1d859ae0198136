"""One call from a handler to the engine: a step, a transaction, a wait, a timeout, or the end of a branch.

Elsewhere: how calls are matched (journal.py) and scheduled (branches/conductor.py).
"""

import asyncio
import math
import time
from collections.abc import Callable, Generator, Sequence
from datetime import datetime
from typing import TYPE_CHECKING, Any, Final

from supervisor.core.db.schema.constants import ABANDONED, BRANCH_END_STEP, TIMER_STEP
from supervisor.core.model.steps import MAX_STEP_BYTES, WAIT_STEP_KINDS
from supervisor.core.runtime.suggestions import quoted
from supervisor.errors import InvalidStep
from supervisor.workflows.journal.origin import NO_DIGEST
from supervisor.workflows.queries.steps import Identity, StoredStep

if TYPE_CHECKING:
    from supervisor.core.model.claims import ClaimedJob
    from supervisor.core.model.compensation import Compensation
    from supervisor.core.model.new_job import NewJob
    from supervisor.workflows.branches.tree import Branch

TIMER: Final = TIMER_STEP
"""The step name under which timeouts are recorded."""
BRANCH_END: Final = BRANCH_END_STEP
CANCELLED: Final = ABANDONED
"""The `seen` value of a step that the handler cancelled."""
UNSTORABLE: Final = "the function ran, but what it returned cannot be stored"
"""The prefix of the stored error since release 0.3.0. It is compared with stored text, so do not change it."""

VALIDATOR_HINT: Final = (
    ". This also happens if an agent's validator changes its verdict on a recorded answer. Validators run again in "
    "each replay, so read data that can change in a tool instead"
)
"""Added to the error of a replay in which an agent asks its model more or less often."""

READ_IN_STEP: Final = (
    "If the code decides by something that can change, such as the status of a row, read that in a step"
)

TIMERS_PER_CALL: Final = 1000


type Procedure = Generator[Any, Any, Any]
"""A generator that executes a call, in a task or a thread. It yields coroutines for the conductor's loop."""


def step_of(
    name: str,
    number: int,
    place: int,
    kind: str,
    state: str,
    value: str | None,
    failures: int,
    origin: str | None,
    seen: int | None,
    again: str | None,
    identity: Identity | None,
) -> StoredStep:
    """Return a row without the fields that only the database sets. Faster than `StoredStep`; each step needs three."""
    row = (
        name,
        number,
        place,
        kind,
        state,
        value,
        failures,
        origin,
        seen,
        again,
        None,
        None,
        None,
        None,
        None,
        identity,
    )
    return tuple.__new__(StoredStep, row)


class Call:
    """A request from a branch, and its state in this run."""

    step: StoredStep | None = None
    """The step's row, as stored or about to be stored."""
    has_row = False
    replaces: StoredStep | None = None
    """The outdated recorded step that this call repeats (outdated.py)."""
    receiver: Branch | None = None
    """The branch that awaits the call. This may be a task that `branch` started for the purpose."""
    future: asyncio.Future[Call] | None = None
    """Resolved when the receiver may continue, either with the outcome or to run the step's function."""
    delivered = False
    """Whether the outcome has been delivered to the receiver."""
    error: BaseException | None = None
    """The exception that the receiver got instead of a value."""
    handled = False
    """Whether it is certain that the handler has acted on `error`."""
    cancelled_at: int | None = None
    """The journal's sequence number at the moment when the handler cancelled the call."""
    due = math.inf
    """When the wait or the retry backoff ends (monotonic)."""
    coroutine_id = 0
    item: int | str | None = None
    """The `item=` that the handler passed, if any."""
    use_number = 0
    """If it has an item: which call with this name and item it is, counted across all branches."""
    interrupted = False
    """Whether `job.timeout` or `JobBranch.cancel` has tried to interrupt the call."""

    # For the next update of the step's row:
    ran_s: float | None = None
    """The duration of the attempt. None unless the update reports an attempt that has just finished."""
    error_text: str | None = None
    pause_s: float | None = None

    # A step:
    args: tuple[Any, ...] = ()
    key: str | None = None
    """The idempotency key, if the branch took it before calling the step."""
    find_after: float | None = None
    """None if the step has no `find`."""
    records_start = False
    """Whether the start is recorded before the function runs, so `find` and failure handlers know of a lost call."""
    compensation: Compensation | None = None
    pauses_off_worker = False
    """Whether the job releases its worker even for a short pause of the step."""
    in_doubt = False
    """Whether an earlier call of the function may already have had its side effect."""
    has_not_happened = False
    """Whether an operator has stated that the side effect did not happen."""
    bound_args: tuple[tuple[Any, ...], dict[str, Any]] | None = None
    bound_args_digest: str | None = None
    """In a workflow, the digest of the arguments that `functools.partial` has bound to its function."""
    is_agent_call = False
    """Whether `run_agent` makes the call, so that the user cannot give it options."""
    fails_cleanly = False
    """Whether the function has no side effect when it fails."""
    max_bytes = MAX_STEP_BYTES
    limit_at = math.inf
    """When the current attempt times out (monotonic)."""
    taken_up = False
    """Whether this run has started an attempt."""
    this_try: object = None
    """Identifies the attempt that is running now."""

    # A wait:
    until: datetime | None = None
    for_s: float | None = None
    signal: str | None = None
    jobs: Sequence[NewJob] | None = None
    job_digests: Sequence[str] = ()
    """The digests of the child jobs, in the handler's order. `jobs` is in the recorded order."""
    salt = 0
    """What the digest of the child jobs was salted with."""
    racing_waits: Sequence[Call] = ()
    """The waits that race with each other, including this one. Only the first to finish counts."""

    def __init__(self, branch: Branch, name: str, kind: str, digest: str = NO_DIGEST) -> None:
        self.branch = branch
        self.name = name
        self.family = branch.tree.family_of(name) if branch.tree.renames else name
        self.kind = kind
        self.digest = digest
        self.waits = kind in WAIT_STEP_KINDS
        """Whether the call is a wait, and so has no function to run."""
        self.is_action = kind != "branch" and name != TIMER
        """Whether the handler requested the call. Other calls exist only to fix the order of events."""
        self.asked_at = time.monotonic()
        """When the call was made. For a wait that an earlier run began, when that run made it."""
        self.count()

    def count(self) -> None:
        """Assign the call's turn: the next occurrence number of its name in its branch."""
        self.lineage = lineage = self.branch.lineage
        self.turn = lineage.use(self.family)
        self.number_in_lineage = lineage.calls = lineage.calls + 1

    def ends(self, state: str, value: str | None, ran_s: float, error_text: str | None = None) -> None:
        """Set the outcome of the call, or of one attempt."""
        step = self.step
        assert step is not None
        seen = None if self.cancelled_at is None else step.seen
        self.step = step_of(*step[:4], state, value, step.failures, step.origin, seen, None, step.identity)
        self.ran_s, self.error_text = ran_s, error_text

    def prepare_attempt(self, read_at: float) -> float:
        """Prepare an attempt, and return how many seconds to wait before starting it.

        Args:
            read_at: When the recorded steps were loaded (monotonic).
        """
        step, seconds = self.stored, 0.0
        if self.has_row and not self.taken_up:
            self.in_doubt = step.state == "begun" or step.value is not None
            self.has_not_happened = not self.in_doubt
            if step.left_s is not None:
                seconds = read_at + step.left_s - time.monotonic()
            elif step.state == "begun":  # the process died during the step, or the step was cancelled
                seconds = self.find_after or 0.0
        self.taken_up = True
        self.step = step_of(*step[:4], "begun", None, step.failures, step.origin, None, None, step.identity)
        self.pause_s = None
        return seconds

    @property
    def stored(self) -> StoredStep:
        """`step`, for callers that know that there is one."""
        assert self.step is not None
        return self.step

    def is_overdue(self) -> bool:
        """Return whether the current attempt has exceeded its timeout."""
        return time.monotonic() >= self.limit_at

    @property
    def label(self) -> str:
        """The step's name as commands accept it, such as `charge#2`."""
        return self.name if self.step is None else label_of(self.step)

    def missing_result_error(self, job: ClaimedJob, reason: str) -> InvalidStep:
        """Return the error for a step whose result an operator must supply."""
        command = f"supervisor jobs answer {job.id} {quoted(self.label)} --value JSON"
        return InvalidStep(job.kind, self.label, f"{reason}. To supply the step's result yourself, run: {command}")


class OrderedEvent(Call):
    """An event that affects a branch without being awaited. It is sequenced together with step outcomes."""

    def fire(self) -> None:
        """Apply the event, now that it is next in sequence."""
        raise NotImplementedError


class Timer(OrderedEvent):
    """A timeout. It is a wait that is recorded only if it fires or the job releases its worker."""

    def __init__(self, branch: Branch, for_s: float) -> None:
        super().__init__(branch, TIMER, "sleep", f"{NO_DIGEST}{for_s:.2g}")
        self.due = self.asked_at + for_s
        self.for_s = for_s
        self.receiver = branch

    def count(self) -> None:
        """Number the timeout relative to the branch's latest call: code between steps may set more on a replay."""
        self.lineage = lineage = self.branch.lineage
        base_turn = lineage.calls * TIMERS_PER_CALL
        self.turn = lineage.uses[TIMER] = max(base_turn, lineage.uses.get(TIMER, 0)) + 1


class Hold(Call):
    """A pause in which a branch waits for permission to continue. It is never recorded."""

    is_polled = False
    """Whether it can become ready without calling `on_ready`."""
    on_ready: Callable[[Hold], None] | None = None

    @property
    def ready_at(self) -> float:
        """The `Interruptions.next_tick` since which the branch may continue, or infinity if it may not yet."""
        return 0

    def __init__(self, branch: Branch) -> None:
        super().__init__(branch, "hold", "branch")
        self.receiver = branch

    def count(self) -> None:
        """Assign no turn, because not every run makes this call."""
        self.lineage = self.branch.lineage


def label_of(step: StoredStep) -> str:
    """Return the name of *step* as commands accept it, such as `charge#2`."""
    return step.name if step.number == 1 else f"{step.name}#{step.number}"


class Unsure(Exception):
    """The replay may have diverged from what an uninterrupted run would do, so the job stops at *step*."""

    def __init__(self, step: StoredStep, reason: str) -> None:
        super().__init__(step, reason)
        self.step = label_of(step)
        self.reason = reason

    def for_job(self, job: ClaimedJob, *, is_held: bool) -> InvalidStep:
        """Return the error with which *job* fails, or is held."""
        remedy = f"After you have fixed the handler, continue the job with: supervisor jobs retry {job.id}"
        return InvalidStep(job.kind, self.step, self.reason if is_held else f"{self.reason}. {remedy}")
