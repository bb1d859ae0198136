"""What a worker claims and gives back: lanes and their marks, claimed jobs, and the ends of their runs.

Elsewhere: the statements that take and return these (db/queries/worker.py).
"""

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Final, NamedTuple

from supervisor.model.outcome import Outcome

SUSPECTS: Final = 1000
"""Added to the priority of a suspect, which gives it a lane of its own. A priority above half of it means a suspect."""
EPOCH: Final = "1970-01-01 00:00:00.000000+00"
_AT: Final = "%Y-%m-%d %H:%M:%S.%f+00"
_ZERO: Final = datetime(1970, 1, 1, tzinfo=UTC)

CLAIM_BYTES: Final = 16 * 2**20
"""A claim returns no further large payload once it has so many bytes of them."""


class Mark(NamedTuple):
    """A place in a lane: run_at as UTC text of fixed width, and the id. Marks compare in the order of the lane."""

    at: str = EPOCH
    id: int = 0


def mark_at(epoch_us: int) -> str:
    """The text that a mark has for *epoch_us* microseconds since 1970."""
    return (_ZERO + timedelta(microseconds=epoch_us)).strftime(_AT)


def epoch_us(at: str) -> int:
    """The microseconds since 1970 of a mark's text."""
    when = datetime.strptime(at[:26], "%Y-%m-%d %H:%M:%S.%f").replace(tzinfo=UTC)
    return (when - _ZERO) // timedelta(microseconds=1)


class Lane(NamedTuple):
    """A pair of queue and priority. Its jobs are one range of the index job_lane."""

    queue: str
    priority: int

    @property
    def suspects(self) -> bool:
        """Whether this is a lane of suspects, whose jobs run alone."""
        return self.priority > SUSPECTS // 2

    @property
    def of_suspects(self) -> "Lane":
        """The lane where the suspects among its jobs wait."""
        return Lane(self.queue, self.priority + SUSPECTS)


@dataclass(slots=True)
class ClaimedJob:
    """A job that this worker holds, as its claim returned it.

    Times are seconds since 1970. Only few handlers need them as datetimes. A timeout of 0 means that it is too late to
    start the job (start_within).
    """

    id: int
    token: int
    kind: str
    queue: str
    priority: int
    payload: str
    headers: str
    attempt: int
    max_attempts: int
    crashes: int
    suspect: bool
    timeout_s: float | None
    created_at: float
    run_at: float
    tid: str = ""  # the place of its row in the table (ctid); empty: not known


class Ack(NamedTuple):
    """A finished run: the job's id, the token, the seconds that it ran, and the place of its row at the claim."""

    id: int
    token: int
    took_s: float
    tid: str = ""


class UnfinishedLane(NamedTuple):
    """A lane in which a claim left jobs: its position in the next call, and the database's time of that claim."""

    position: int
    since: float


class Guard(NamedTuple):
    """Only the first *startable* jobs of a claim may be of these *kinds* (worker/prefetch_guard.py)."""

    kinds: frozenset[str]
    startable: int


class WorkAnswer(NamedTuple):
    """The answer of one call of `work`."""

    jobs: list[ClaimedJob]
    marks: dict[int, Mark]  # position of a lane in the call -> its new mark
    acked: int
    lost: list[int]
    short: bool
    next_s: float | None
    now: float
    unread: frozenset[int] = frozenset()  # positions of the lanes in the call that were not read to their end
    limited: frozenset[str] = frozenset()  # the queues in the call that have a limit
    blocked: bool = False  # jobs are due that wait for a permit of their queue: claim again soon
    left: bool = False  # jobs are due that could have a permit, but *hands* did not allow more
    bytes: int = 0  # the size of the large payloads of *jobs*
    unloaded: tuple[ClaimedJob, ...] = ()  # further jobs, beyond CLAIM_BYTES or the Guard: release them


@dataclass(frozen=True, slots=True)
class Settlement:
    """The end of a run that is not acknowledged by `work`, and the backoff for its retry."""

    id: int
    token: int
    outcome: Outcome
    base_s: float = 1.0
    cap_s: float = 3600.0


class SettledJob(NamedTuple):
    """The new status of one settled job. due_in_s is None unless the job is queued again."""

    id: int
    status: str
    due_in_s: float | None
