"""The data types for claiming jobs and reporting their outcomes: lanes, lane marks, claimed jobs, acknowledgements.

Elsewhere: the statements that take and return these (core/db/queries/worker.py).
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any, Final, NamedTuple

from supervisor.core.model.outcome import Outcome

SUSPECTS: Final = 1000
"""Added to a suspect's priority to put it in a separate lane. Any priority above half of this value means a suspect."""
EPOCH: Final = "1970-01-01 00:00:00.000000+00"
_EPOCH_DATETIME: Final = datetime(1970, 1, 1, tzinfo=UTC)

CLAIM_BYTES: Final = 16 * 2**20
"""A claim stops returning large payloads once their total size reaches this many bytes."""


class Mark(NamedTuple):
    """A position in a lane: run_at as fixed-width UTC text, and the job's id. Marks sort in the order of the lane."""

    at: str = EPOCH
    id: int = 0


def mark_at(epoch_us: int) -> str:
    """Convert microseconds since 1970 to the text format of `Mark.at`."""
    return (_EPOCH_DATETIME + timedelta(microseconds=epoch_us)).isoformat(" ", "microseconds")[:-3]


def epoch_us(at: str) -> int:
    """Convert `Mark.at` to microseconds since 1970."""
    when = datetime.fromisoformat(at[:26]).replace(tzinfo=UTC)
    return (when - _EPOCH_DATETIME) // timedelta(microseconds=1)


class ServedQueues(NamedTuple):
    """The queues that a supervisor takes jobs from. `*` among the *names* stands for all that are not *excluded*."""

    names: Collection[str] = ("*",)
    excluded: Collection[str] = ()

    @classmethod
    def reported(cls, report: Mapping[str, Any]) -> ServedQueues:
        """Read them from a supervisor's *report*. One of release 0.4 or earlier names none, and may serve all."""
        names, excluded = report.get("queues"), report.get("excluded_queues")
        return cls(
            tuple(map(str, names)) if isinstance(names, list) else ("*",),
            tuple(map(str, excluded)) if isinstance(excluded, list) else (),
        )

    def include(self, queue: str) -> bool:
        """Whether *queue* is one of them."""
        return queue in self.names or ("*" in self.names and queue not in self.excluded)

    @property
    def words(self) -> str:
        """A description for people."""
        if "*" not in self.names:
            return ", ".join(self.names)
        return f"all queues except {', '.join(self.excluded)}" if self.excluded else "all queues"


def unserved_queues(queues: Collection[str], supervisors: Collection[ServedQueues]) -> list[str]:
    """Those of *queues* that none of the running *supervisors* serves, in order. Empty if no supervisor runs."""
    if not supervisors:
        return []
    return sorted(queue for queue in queues if not any(served.include(queue) for served in supervisors))


class Lane(NamedTuple):
    """A pair of queue and priority. Its jobs are one range of the index job_lane."""

    queue: str
    priority: int

    @property
    def is_suspect_lane(self) -> bool:
        """Whether this is a lane of suspects, whose jobs run alone."""
        return self.priority > SUSPECTS // 2

    @property
    def suspect_lane(self) -> Lane:
        return Lane(self.queue, self.priority + SUSPECTS)


@dataclass(slots=True)
class ClaimedJob:
    """A job that this worker has claimed.

    Times are seconds since 1970, because few handlers need datetimes. A timeout of 0 means that the job's start_within
    has passed, so it must not start.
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
    tid: str = ""  # the row's ctid, or empty if unknown
    first_origin: str | None = None  # of its first step, or None if it has none


class Ack(NamedTuple):
    """The acknowledgement of a successful run. `tid` is the ctid that the job's row had when it was claimed."""

    id: int
    token: int
    took_s: float
    tid: str = ""


type AckRow = tuple[int, int, float, str]
"""An `Ack`, or a plain tuple of its fields."""


class UnfinishedLane(NamedTuple):
    """A lane in which a claim left jobs: its index in the next call, and the database's time of that claim."""

    position: int
    since: float


class Scan(NamedTuple):
    """A request for the first *wanted* jobs of a lane, from *cursor* on. A rewind stops at the lane's *mark*."""

    lane: Lane
    mark: Mark
    cursor: Mark
    skipped: frozenset[str]
    wanted: int


class DueJobs(NamedTuple):
    """What the SQL function `read_ahead()` has found for one `Scan`."""

    kinds: Sequence[str]
    is_limited: bool = False
    expiring: Sequence[bool] = ()
    mark: Mark = Mark()
    hit_row_limit: bool = False  # the scan stopped at its row limit


class BatchRequest(NamedTuple):
    """A request for *wanted* jobs that follow the job *last* within *most_rows*, and agree with it in *headers*."""

    last: ClaimedJob
    wanted: int
    headers: Sequence[str]
    most_rows: int
    has_slot: bool


class WorkAnswer(NamedTuple):
    """The result of one call of the SQL function `work()`."""

    jobs: list[ClaimedJob]
    marks: dict[int, Mark]  # the new lane marks, by the lane's index in the call
    acked: int
    lost: list[int]  # the ids whose lease was lost
    short: bool  # every lane was read to its end, except those in *unread*
    next_s: float | None  # seconds until the next job is due, or a rate limit allows it
    now: float
    unread: frozenset[int] = frozenset()  # indexes of the lanes that were not read to their end
    limited: frozenset[str] = frozenset()  # the queues in the call that have a limit
    blocked: bool = False  # due jobs are waiting for a permit of their queue: claim again soon
    left: bool = False  # permits were free for more due jobs than the claim could take from limited queues
    bytes: int = 0  # the size of the large payloads of *jobs*
    jobs_over_byte_limit: tuple[ClaimedJob, ...] = ()  # claimed beyond CLAIM_BYTES; the caller must release them
    starts_recorded: bool = False  # *jobs* need no further record before they start (worker/running/start_recorder.py)


@dataclass(frozen=True, slots=True)
class Settlement:
    """The outcome of a run that goes to `settle()` instead of `work()`, and the backoff for its retry."""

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
