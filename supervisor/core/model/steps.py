"""Constants, header names and small types for workflow steps, which the core shares with workflows/.

Elsewhere: what a handler can call (job.py); how steps run (workflows/).
"""

import json
from collections import Counter
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any, Final, NamedTuple, Protocol

from supervisor.core.runtime.causes import leaf_errors

WAIT_STEP_KINDS: Final = ("sleep", "signal", "jobs", "message")
"""The kinds of steps in which a job waits."""
STEP_KINDS: Final = ("step", "transaction", *WAIT_STEP_KINDS)
MAX_STEP_NAME_BYTES: Final = 512
MAX_STEP_BYTES: Final = 1024 * 1024
MAX_STATE_BYTES: Final = 64 * 1024
MAX_SERIES_STEP_BYTES: Final = 16 * 1024 * 1024
"""The higher limit for a library's steps: it cannot store values elsewhere, and agents' tools return images."""
MAX_STEPS: Final = 100_000
WARN_STEPS: Final = 10_000
"""A job logs a warning at each multiple of this many steps."""
MAX_SIGNALS: Final = 100
MAX_MESSAGES: Final = 100_000
"""How many messages may wait for one job."""
FIND_AFTER_S: Final = 30.0
"""The default of `find_after`: how long a call whose response was lost may still be in progress."""
COMPENSATE_AFTER_S: Final = 60.0
"""The default of `compensate_after`."""
ROUND_HEADER: Final = "supervisor-round"
"""The header that counts a job's calls of `job.restart`."""
SEED_HEADER: Final = "supervisor-seed"
"""On a job that the queue has created: its id, and what its idempotency keys are derived from (features/causes/)."""
UNSET_HEADER: Final = "supervisor-unset"
"""Says which fields of the models in the payload were not set (unset_fields.py)."""
CALLER_HEADER: Final = "supervisor-caller"
"""Tells `enqueue` which job calls it: a session, the job's id or a batch's ids with commas, and the label of a step.

The database recognizes a job's own successor by it, and records a single job as a cause. It does not store the header.
A `?` in place of the id stands for any job of the session.
"""
FAILURES_HEADER: Final = "supervisor-failures:"
"""With `when_dead` or `on_failure`, the header that counts a job's failure handlers of that sort."""
INHERITED_HEADER: Final = "supervisor-inherited"
"""The header that lists the headers which the job's children inherit."""
ON_FAILURE_JOB_HEADER: Final = "supervisor-alert"
"""On a job that has been dead: the id of its latest `on_failure` job."""
ON_FAILURE_SOURCE_JOB_HEADER: Final = "supervisor-alert-of"
"""On an `on_failure` job: the id of the dead job."""
WHEN_DEAD_SOURCE_JOB_HEADER: Final = "supervisor-follows"
"""On a `when_dead` job: the id of the dead or cancelled job."""
WHEN_DEAD_JOB_HEADER: Final = "supervisor-follow-up"
"""On a dead or cancelled job: the id of its latest `when_dead` job."""
COMPENSATED_STEPS_HEADER: Final = "supervisor-undone"
"""On the same job: maps each compensated step's name to the `when_dead` job that last compensated it. The value applies
to all uses of the name, or is an object keyed by use ("TURN BRANCH"), with an optional "all" for the rest. Its key
"items" has the uses that were discarded along with them, by the digest of their arguments.
"""
DEPENDENT_WORK_HEADER: Final = "supervisor-dependent"
"""On a retried job: work that may depend on a compensated step (features/failure_handlers/sql/dependent_work.sql)."""
DEPENDENT_WORK_ERROR: Final = (
    "the retry ran nothing, because step '%s' started after step '%s', whose compensation may have undone its work "
    "too. If that work is intact, preview keeping it with: supervisor jobs retry %s --dry-run --dependent keep. "
    "Otherwise preview repeating it with: supervisor jobs retry %s --dry-run --from '%s'"
)
"""The error of a workflow that waits for this choice. Python and SQL both fill it in."""
COMPENSATION_SUFFIX: Final = ".compensate"
"""The kind of a compensation job is that of its workflow, followed by this."""
MAX_NOTED_JOBS: Final = 1000
"""How many of the jobs that a handler enqueues outside steps are checked when it suspends."""
CHECKED_MARK: Final = "c"
"""Follows HANDLER_MARK in the steps of a release that makes that check (workflows/branches/repeated_jobs.py)."""
HANDLER_MARK: Final = "h"
WORKFLOW_MARK: Final = "w"
"""One of the two follows the version in a step's origin, and says what has recorded it. Earlier releases wrote none."""
WAIT_METHODS: Final = ("sleep", "sleep_until", "wait_for", "wait_for_first", "receive", "receive_until", "gather")
RECORDING_METHODS: Final = frozenset(
    {"step", "step_transaction", "undo", *WAIT_METHODS, "spawn", "wait_all", "wait_first", "now"}
)
"""The methods of a `Job` that a replay must call in the same order."""
HELD_PREFIX: Final = "held since the upgrade:"
"""Begins the error of a job that waits because the engine cannot replay it (workflows/branches/holding.py)."""
SKIPPED_PREFIX: Final = "skipped:"
"""Releases up to 0.10 let a replay end early. This begins their note on the first step that it did not reach."""
CALL_WAIT_PREFIX: Final = "compensate_after:"
"""Begins the stored error of a compensation's step that waits, or has waited, for a call without a result."""
FROM_TEXT: Final = "_supervisor_text"
"""Release 0.2.0 stored only the text of a step's error. The class generated for it keeps the text in this attribute."""
MAX_ENDED_BYTES: Final = 32 * 1024 * 1024
"""A job's steps are passed to its failure handler only if they and the payload fit in this many bytes."""
MAX_CHILD_JOBS: Final = 10_000
MAX_CHILD_RESULTS_BYTES: Final = 16 * 1024 * 1024
PARENT_HEADER: Final = "supervisor-parent-job"
"""On a gathered job: the id of the job that gathers it. A gathered job's result is always stored."""
ROOT_HEADER: Final = "supervisor-root-job"
"""On the child job of a child job, and on the failure handlers in a tree: the id of the job at the top of its tree."""
INHERITED_KEY_HEADER: Final = "supervisor-inherited-fair-key"
"""Marks a child job whose `fair_key` is that of its workflow."""
REPLACED_HEADER: Final = "supervisor-replaced"
"""On a child job that has not succeeded: its workflow enqueues a new one in its place."""
STARTED_HEADER: Final = "supervisor-started"
"""Marks a child job that has started, if its event history does not show that."""
RESOLVED_HEADER: Final = "supervisor-resolved"
"""The claims of a failed child job when its workflow's compensation dealt with it."""
RESOLVE_CHILD_STEP: Final = "resolve child job "
"""With the id of a failed child job, the name of the step in which a compensation job deals with it."""
CHILD_SAGA_STEP: Final = "child job %s: %s"
"""With the id of a child saga and a name, a step in which a compensation job reverses it. SQL fills it in too."""
CHILD_SAGAS_HEADER: Final = "supervisor-child-sagas"
"""On a compensation job: the labels of the gathers whose child sagas it reverses."""
CANCEL_HEADER: Final = "supervisor-cancel-requested"
"""On a dead workflow that waits for other code: when it was cancelled, and by whom."""
EXACT_RESULT_SEPARATOR: Final = "\x1e"
"""Stands between the two forms of a child job's result on their way to the database. No JSON text can contain it."""
CHILD_RESULT_RETENTION_S: Final = 30 * 86_400.0
"""How long the result of a gathered job is kept if its handler has no `result_for`."""


class _Named(Protocol):
    name: str


inside_step: Final[ContextVar[_Named | None]] = ContextVar("step", default=None)


class WorkflowCode(Protocol):
    """The run of a workflow, which notices what its code does outside of steps (workflows/calls/mistakes.py)."""

    def check_effect(self, what: str) -> None:
        """The caller is about to add a job, a signal, a message or an event. Raises InvalidStep outside a step."""
        ...

    def note_queue_call(self) -> None:
        """The caller is about to send one of this package's statements on a connection of the application."""
        ...

    def note_agent_run(self) -> None:
        """The caller is about to run an agent whose calls are not recorded."""
        ...

    def note_orm_statement(self, statement: str, django_connection: Any = None) -> None:
        """The caller is about to send a statement through an ORM."""
        ...


inside_workflow: Final[ContextVar[WorkflowCode | None]] = ContextVar("workflow", default=None)
"""Set in the code of a `@workflow`, including its steps, but not in its middleware."""
inside_own_statement: Final[ContextVar[bool]] = ContextVar("library", default=False)
"""Set while this package sends its own statements through an ORM. `note_queue_call` has already reported the call."""
step_scope: Final[ContextVar[Callable[[], AbstractContextManager[None]] | None]] = ContextVar("scope", default=None)
"""Creates what encloses each function of a step and each branch, such as an application context of Flask."""
check_orm_write: Final[ContextVar[Callable[[str, str | None], None] | None]] = ContextVar("orm_write", default=None)
"""Set in the function of a `step_transaction`. Gets each statement of an ORM, and the name of its database."""


def current_step() -> str | None:
    """Return the name of the step that the caller is running in, or None."""
    step = inside_step.get()
    return None if step is None else step.name


def restart_count_of(headers: str) -> int:
    """Return how often the job with these *headers* (JSON text) has restarted."""
    restarts = json.loads(headers).get(ROUND_HEADER) if ROUND_HEADER in headers else 0
    return restarts if isinstance(restarts, int) else 0


def seed_of(job_id: int, headers: str) -> str | None:
    """Return the seed in the *headers* (JSON text) of a job, unless it was copied from another job."""
    value = json.loads(headers).get(SEED_HEADER) if SEED_HEADER in headers else None
    owner, _, seed = str(value).partition(" ")
    return seed if owner == str(job_id) else None


def child_seeds(identity: Mapping[str, Any] | None) -> list[str]:
    """Return a unique text for each child job of the gather with this *identity*. Empty if release 0.10 recorded it.

    It depends on the child's kind and arguments, and not on its position. A list that a restored workflow reads again
    may have another order or more entries, and one child job must not get the keys of another.
    """
    if not identity or "key" not in identity:
        return []
    if "reverses" in identity:  # the only child is the compensation job of a child saga, with ids in its arguments
        return [identity["key"]]
    counts: Counter[str] = Counter()
    seeds = []
    for digest in identity.get("jobs", ()):
        counts[digest] += 1
        seeds.append(f"{identity['key']} {digest} {counts[digest]}")
    return seeds


def compensated_steps_of(headers: str) -> dict[str, Any]:
    """Return the value of COMPENSATED_STEPS_HEADER in *headers* (JSON text)."""
    undone = json.loads(headers).get(COMPENSATED_STEPS_HEADER) if COMPENSATED_STEPS_HEADER in headers else None
    return undone if isinstance(undone, dict) else {}


def compensating_job_of(undone: dict[str, Any], name: str, branch: str, turn: int) -> object:
    """Return the job that last compensated this use of the step *name*, or None.

    *undone* is the result of `compensated_steps_of`.
    """
    entry = undone.get(name)
    return entry.get(f"{turn} {branch}", entry.get("all")) if isinstance(entry, dict) else entry


class Waiting(BaseException):
    """Unwinds a handler, or one of its threads, when the workflow is suspended until a later run.

    `except Exception` does not catch it. `finally` blocks run as usual, but cannot start a step.
    """


class Afresh(Waiting):
    """Unwinds a handler that has called `job.restart`."""


def is_wait(error: BaseException) -> bool:
    """Whether *error* is `Waiting`, or an exception group that contains nothing else."""
    return all(isinstance(leaf, Waiting) for leaf in leaf_errors(error))


class StepName(NamedTuple):
    """The identifiers of one step of a job.

    Attributes:
        label: Its name as operators write it.
        number: Which use of its name it is in the whole job, from 1.
        key: Its `step_key`.
    """

    name: str
    label: str
    number: int
    key: str


USE_RUN_AGENT: Final = "write `await run_agent(job, agent.run(...))` (see docs/agents.md#use-pydantic-ai)"


class Signal[T = Any](NamedTuple):
    """The name and value of the signal that ended `job.wait_for_first`."""

    name: str
    value: T


@dataclass(frozen=True, slots=True)
class Found[T]:
    """Returned by a step's `find` function to report that the step took effect.

    Use it when the step's result may be `None`, because returning a bare `None` means that the step did not take
    effect.

    Attributes:
        value: The step's result.
    """

    value: T
