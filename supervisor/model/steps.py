"""Names and limits of the steps of a durable job.

Elsewhere: what a handler can call (job.py); how steps run (durable/).
"""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, Final, Generic, NamedTuple, Protocol, TypeVar

from supervisor.runtime.causes import leaves

T = TypeVar("T")

WAITS: Final = ("sleep", "signal", "jobs", "message")
"""The kinds of steps in which a job waits."""
STEP_KINDS: Final = ("step", "transaction", *WAITS)
MAX_STEP_NAME_BYTES: Final = 512
MAX_STEP_BYTES: Final = 1024 * 1024
MAX_SERIES_STEP_BYTES: Final = 16 * 1024 * 1024
"""A library cannot store a value elsewhere, and the tools of agents return images."""
MAX_STEPS: Final = 100_000
WARN_STEPS: Final = 10_000
"""A job logs a warning at each multiple of this many steps."""
MAX_SIGNALS: Final = 100
MAX_MESSAGES: Final = 100_000
"""How many messages may wait for one job."""
FIND_AFTER_S: Final = 30.0
"""How long a call whose answer was lost may still be under way, unless its step says otherwise."""
ROUND_HEADER: Final = "supervisor-round"
"""The header that says how often a job has started afresh."""
INHERITED_HEADER: Final = "supervisor-inherited"
"""The header with the names of those other headers that the children of a job get too."""
ALERT_HEADER: Final = "supervisor-alert"
"""The header of a job that has been dead, with the id of its latest alert (on_failure)."""
ALERT_OF_HEADER: Final = "supervisor-alert-of"
"""The header of that alert, with the id of the job."""
FOLLOWS_HEADER: Final = "supervisor-follows"
"""The header of a follow-up (when_dead), with the id of the job that has ended."""
FOLLOW_UP_HEADER: Final = "supervisor-follow-up"
"""The header of that job, with the id of its latest follow-up."""
UNDONE_HEADER: Final = "supervisor-undone"
"""Another one of that job: the names of its steps that were undone. Each has the follow-up that last did so: for all
uses of the name, or in an object for each use ("TURN BRANCH") and perhaps for "all" others. Under "items" that
object has the uses that were forgotten with them, by the digests of their arguments."""
BEGUN_BY_HEADER: Final = "supervisor-begun-by"
"""The header of a job whose steps release 0.2.0 has begun. It keeps the keys and the behaviour of that release."""
FROM_TEXT: Final = "_supervisor_text"
"""That release has stored only the text of a step's error. The class that is made for it has the text by this name."""
MAX_ENDED_BYTES: Final = 32 * 1024 * 1024
"""The most that a job's payload and steps may have together for the steps to reach its follow-up."""
MAX_GATHERED: Final = 10_000
MAX_GATHERED_BYTES: Final = 16 * 1024 * 1024
PARENT_HEADER: Final = "supervisor-parent-job"
"""The header of a gathered job, with the id of the job that gathers it. A gathered job's result is always kept."""
GATHERED_FOR_S: Final = 30 * 86_400.0
"""How long the result of a gathered job is kept if its handler has no `result_for`."""


class _Named(Protocol):
    name: str


inside_step: Final[ContextVar[_Named | None]] = ContextVar("step", default=None)


def current_step() -> str | None:
    """The name of the step whose function or transaction the caller runs in. None if it is in none."""
    step = inside_step.get()
    return None if step is None else step.name


def round_of(headers: str) -> int:
    """How often the job with these *headers* (JSON text) has started afresh."""
    found = json.loads(headers).get(ROUND_HEADER) if ROUND_HEADER in headers else 0
    return found if isinstance(found, int) else 0


def undone_steps(headers: str) -> dict[str, Any]:
    """What UNDONE_HEADER has among these *headers* (JSON text)."""
    found = json.loads(headers).get(UNDONE_HEADER) if UNDONE_HEADER in headers else None
    return found if isinstance(found, dict) else {}


def undone_by(undone: dict[str, Any], name: str, branch: str, turn: int) -> object:
    """The follow-up that last undid this use of the step *name*, or None. *undone* is from `undone_steps`."""
    found = undone.get(name)
    return found.get(f"{turn} {branch}", found.get("all")) if isinstance(found, dict) else found


def forgotten_uses(undone: dict[str, Any], name: str) -> dict[str, str]:
    """The uses of the step *name* that were forgotten with an undone one, by the digests of their arguments."""
    found = undone.get(name)
    return found.get("items", {}) if isinstance(found, dict) else {}


class Waiting(BaseException):
    """Ends a handler, or a thread of it, whose job goes on in another run.

    It passes through `except Exception`. Code in `finally` runs, as at any other end, but no step begins there.
    """


class Afresh(Waiting):
    """Ends a handler whose job starts afresh."""


def is_wait(error: BaseException) -> bool:
    """Whether *error* only says that the job goes on in another run. A group of tasks raises it in a group."""
    return all(isinstance(one, Waiting) for one in leaves(error))


class StepName(NamedTuple):
    """What names one step of a job.

    Attributes:
        label: Its name as operators write it.
        number: Which use of its name it is in the whole job, from 1.
        key: Its `step_key`.
    """

    label: str
    number: int
    key: str


class Series(Protocol):
    """The steps that a library takes for one branch of an async handler. Any task of the library may ask for them."""

    async def step(
        self, name: str, function: Callable[..., Awaitable[Any]], args: tuple[Any, ...], *, only_asks: bool = False
    ) -> tuple[StepName, Any]:
        """Do what `Job.step` does.

        Args:
            only_asks: A call that fails has no effect. If several such steps in a row have failed, and the last error
                ends the attempt, then the next attempt begins with the first of them.
        """
        ...

    async def sleep(self, name: str, duration: float) -> None:
        """Do what `Job.sleep` does."""
        ...

    async def wait_for(self, signal: str, within: timedelta | None) -> Any:
        """Do what `Job.wait_for` does."""
        ...

    async def take_back(self, name: str, number: int) -> None:
        """Take back what a stored step has written to streams. This may be repeated."""
        ...

    @property
    def running(self) -> StepName:
        """The step whose function the caller runs in."""
        ...

    @property
    def catches_up(self) -> bool:
        """Whether earlier runs have gone further than this one has yet."""
        ...

    def no_retry_after(self, error: BaseException, advice: str) -> None:
        """Say that *error* follows from stored values. If it ends the attempt, the job is dead with *advice*."""
        ...


class Signal(NamedTuple):
    """The name and value of the signal that ended `job.wait_for_first`."""

    name: str
    value: Any


@dataclass(frozen=True, slots=True)
class Found(Generic[T]):
    """Returned by a step's `find` function to report that the step took effect.

    Use it when the step's result may be `None`, because returning a bare `None` means that the step did not take
    effect.

    Attributes:
        value: The step's result.
    """

    value: T
