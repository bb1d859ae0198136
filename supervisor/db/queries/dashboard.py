"""Lists of jobs, workers and counts. Their cost does not depend on how many jobs there are.

    page       jobs that match a search, a page at a time in either direction
    count, matching             the same jobs, for a command that reaches all of them
    running    the jobs that are claimed now
    workers, named, holder      which worker runs which job
    lines      how many jobs ended in which way, for each minute

A filter that matches few rows would have to read all of them. So a page is collected by several statements, and each
reads a limited range of ids. This ends when the page is full, when all jobs are read, or when the time is up. The page
then says how far it has read, and the next page goes on from there.

Always true: each statement limits the rows that it reads, not only those that it returns. None counts all rows or skips
rows by an offset.

Elsewhere: connections (operator.py, db/connections/dashboard_pool.py); numbers of jobs per queue (status.py); commands
(job_commands.py).
"""

import json
import time
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Final, NamedTuple

from psycopg import Connection

from supervisor.db.fetch import rows_sync
from supervisor.db.queries.operator import Filter
from supervisor.db.statements import statement

_FIRST_LOOK: Final = 1_000
_LARGEST_LOOK: Final = 16_000
_LARGE_TEXT_LOOK: Final = 4_000
_GROWTH: Final = 4
_FRONT_ROWS: Final = 20_000
_MOST_WORKERS: Final = 2_000
_PAYLOAD_CHARS: Final = 200
_PAYLOAD_BYTES: Final = 8_192


@dataclass(frozen=True, slots=True)
class JobRow:
    """A line of a list of jobs."""

    id: int
    status: str
    queue: str
    kind: str
    priority: int
    attempts: int
    max_attempts: int
    crashes: int
    run_at: datetime
    created_at: datetime
    started_at: datetime | None
    finished_at: datetime | None
    reason: str | None
    last_error: str | None
    waits_for: str | None = None
    """The gate of a queued job: parents, order, concurrency or rate. None: it may run when it is due."""


@dataclass(frozen=True, slots=True)
class Search:
    """Which jobs to list.

    Attributes:
        holds: JSON text that the payload must contain (`@>`).
        says: Text that must occur in the payload, in its JSON text or in one of its strings. Case does not matter.
        error: Text that must occur in the last error. Case does not matter.
        within_s: The job has ended at most so long before `at`. If it has not ended, it was added since then.
        at: The second since 1970 in which an operator was asked to confirm; None: now. Jobs that have ended later do
            not match. In a search for running jobs only, nor do those that have started later.
    """

    wanted: Filter
    holds: str | None = None
    says: str | None = None
    error: str | None = None
    within_s: int | None = None
    at: int | None = None

    @property
    def narrow(self) -> bool:
        """Whether the search may match so few jobs that many rows must be read for a page."""
        statuses = set(self.wanted.statuses)
        rare = statuses.isdisjoint(
            {"queued", "dead", "done"}
        )  # far fewer jobs are running than queued, and fewer are cancelled than dead
        wanted = self.wanted
        others = (wanted.queue, wanted.kind, wanted.failure, wanted.scheduled, self.holds, self.says)
        return rare or any(part is not None for part in (*others, self.error, self.within_s))

    def parameters(self) -> dict[str, object]:
        statuses = set(self.wanted.statuses)
        says = self.says.lower() if self.says is not None else None
        written = json.dumps(self.says, ensure_ascii=False)[1:-1].lower() if self.says is not None else None
        return {
            "living": bool(statuses & {"queued", "running"}),
            "buried": bool(statuses & {"dead", "cancelled"}),
            **{status: status in statuses for status in ("queued", "running", "dead", "cancelled", "done")},
            "scheduled": self.wanted.scheduled,
            "queue": self.wanted.queue,
            "kind": self.wanted.kind,
            "failure": self.wanted.failure,
            "holds": self.holds,
            "says": says,
            "written": written if written != says else None,
            "error": self.error,
            "within_s": self.within_s,
            "at": self.at,
            "whole": True,
        }

    @property
    def largest_look(self) -> int:
        """The most rows of a table that one statement may read."""
        return _LARGEST_LOOK if self.says is None and self.error is None else _LARGE_TEXT_LOOK


@dataclass(frozen=True, slots=True)
class JobPage:
    """A page of jobs, latest first.

    Attributes:
        older: The next page has the ids below this one. None: there is no next page.
        newer: The previous page has the ids above this one. None: there is no previous page.
        looked: How many jobs were read for this page.
        stopped: Whether the time was up before the page was full.
    """

    rows: list[JobRow]
    older: int | None
    newer: int | None
    looked: int
    stopped: bool


def page(
    conn: Connection,
    schema: str,
    search: Search,
    *,
    before: int | None = None,
    after: int | None = None,
    limit: int,
    patience_s: float | None = None,
) -> JobPage:
    """List the jobs with ids just below *before* (None: the latest jobs), or those just above *after*.

    Args:
        limit: How many jobs fit on the page.
        patience_s: After this time no further statement is sent. None: read until the page is full or all is read.
    """
    if after is not None:
        found = _look(conn, schema, "after", search, after, limit, patience_s)
        if found.edge is not None or len(found.rows) == limit:
            rows = found.rows[::-1]
            return JobPage(rows, rows[-1].id if rows else after + 1, found.edge, found.looked, found.stopped)
        before = None  # no job is newer, so this is the first page: read it from the top, which fills it
    found = _look(conn, schema, "before", search, before, limit, patience_s)
    newer = None if before is None else found.rows[0].id if found.rows else before - 1
    return JobPage(found.rows, found.edge, newer, found.looked, found.stopped)


class _Found(NamedTuple):
    rows: list[JobRow]  # in the order in which they were read
    edge: int | None  # the id from which to go on; None: all is read
    looked: int
    stopped: bool


def _look(
    conn: Connection, schema: str, side: str, search: Search, start: int | None, limit: int, patience_s: float | None
) -> _Found:
    until = None if patience_s is None else time.monotonic() + patience_s
    window = _FIRST_LOOK if search.narrow else limit + 1
    rows: list[JobRow] = []
    edge, looked = start, 0
    while True:
        parameters = {
            **search.parameters(),
            "before": None,
            "after": None,
            side: edge,
            "window": window,
            "limit": limit + 1 - len(rows),
        }
        answers = rows_sync(conn, schema, "list_jobs", **parameters)
        looked += answers[0][1]
        rows += [JobRow(*answer[2:]) for answer in answers if answer[2] is not None]
        edge = answers[0][0]
        if len(rows) > limit:
            del rows[limit:]
            return _Found(rows, rows[-1].id, looked, False)
        if edge is None:
            return _Found(rows, None, looked, False)
        if until is not None and time.monotonic() >= until:
            return _Found(rows, edge, looked, len(rows) < limit)
        window = min(search.largest_look, max(_FIRST_LOOK, window * _GROWTH))


def count(conn: Connection, schema: str, search: Search, *, upto: int, patience_s: float) -> tuple[int, bool]:
    """Count the jobs that match, from the id *upto* down. Also return whether the time was up before all were read."""
    until = time.monotonic() + patience_s
    total, edge = 0, None
    while True:
        ids, edge = _ids(conn, schema, search, search.largest_look, before=edge)
        total += sum(one <= upto for one in ids)
        if edge is None or time.monotonic() >= until:
            return total, edge is not None


def matching(
    conn: Connection, schema: str, search: Search, *, after: int, upto: int, most: int
) -> tuple[list[int], int | None]:
    """Read *most* jobs above the id *after*. Return those that match, and where to go on. None: *upto* is reached."""
    ids, edge = _ids(conn, schema, search, most, after=after)
    return [one for one in ids if one <= upto], edge if edge is not None and edge < upto else None


def _ids(
    conn: Connection, schema: str, search: Search, window: int, *, before: int | None = None, after: int | None = None
) -> tuple[list[int], int | None]:
    parameters = search.parameters() | {"whole": False}
    answers = rows_sync(conn, schema, "list_jobs", **parameters, before=before, after=after, window=window, limit=None)
    return [answer[2] for answer in answers if answer[2] is not None], answers[0][0]


class PayloadStart(NamedTuple):
    """How a payload begins. `text` is None if it is too large to read for a list."""

    bytes: int
    text: str | None
    encrypted: bool


def payload_starts(conn: Connection, schema: str, ids: Sequence[int]) -> dict[int, PayloadStart]:
    """The first characters of the payloads of *ids*, as far as they are kept."""
    found = rows_sync(conn, schema, "payload_starts", ids=list(ids), chars=_PAYLOAD_CHARS, most=_PAYLOAD_BYTES)
    return {row[0]: PayloadStart(*row[1:]) for row in found}


def now(conn: Connection, schema: str) -> int:
    """The database's time, in seconds since 1970."""
    return int(rows_sync(conn, schema, "whole_seconds")[0][0])


class Running(NamedTuple):
    """The jobs that are claimed now. `looked` is how many rows were read to find them."""

    rows: list[JobRow]
    looked: int


def running(conn: Connection, schema: str, search: Search, *, limit: int) -> Running:
    """List the jobs that are claimed now, the latest start first; at most *limit*.

    A job is missed if its worker has not yet reported it and many other jobs stand before it in its lane.
    """
    lanes = max(1, lane_count(conn, schema))
    parameters = {
        **search.parameters(),
        "window": max(50, min(1000, _FRONT_ROWS // lanes)),
        "limit": limit,
    }
    answers = rows_sync(conn, schema, "running_jobs", **parameters)
    return Running([JobRow(*answer[1:]) for answer in answers if answer[1] is not None], answers[0][0])


def lane_count(conn: Connection, schema: str) -> int:
    """How many lanes are in use."""
    return len(rows_sync(conn, schema, "lanes"))


class WorkerRow(NamedTuple):
    """A worker with an open session. `doing` says what it runs, as its supervisor has reported it."""

    parent: int | None
    name: str
    opened_at: datetime
    lease_left_s: float
    seen_ago_s: float | None
    doing: Any


def workers(conn: Connection, schema: str) -> list[WorkerRow]:
    """The workers whose sessions are open."""
    return [WorkerRow(*row) for row in rows_sync(conn, schema, "workers", limit=_MOST_WORKERS)]


class Named(NamedTuple):
    """The kind, queue and counts of a queued or running job."""

    id: int
    kind: str
    queue: str
    attempts: int
    max_attempts: int
    crashes: int


def named(conn: Connection, schema: str, ids: Sequence[int]) -> dict[int, Named]:
    """The jobs of *ids* that are queued or running, by id."""
    return {row[0]: Named(*row) for row in rows_sync(conn, schema, "named_jobs", ids=list(ids))}


class JobHolder(NamedTuple):
    """The worker that runs a job. `doing` is what was reported about the job."""

    worker: str
    lease_until: datetime
    started_at: datetime | None
    doing: Any


def holder(conn: Connection, schema: str, job_id: int) -> JobHolder | None:
    """The worker that runs a job. None if the job does not run."""
    found = rows_sync(conn, schema, "holder", id=job_id)
    return JobHolder(*found[0]) if found else None


class MinuteCount(NamedTuple):
    """How many jobs of one queue ended in one way in one minute; minute 0 is the oldest."""

    queue: str
    event: str
    minute: int
    jobs: int


def lines(conn: Connection, schema: str, *, minutes: int, queues: Iterable[str] | None = None) -> list[MinuteCount]:
    """The counts of the last *minutes* for each of *queues*. None: for all queues together, under the name ''."""
    wanted = None if queues is None else list(queues)
    return [MinuteCount(*row) for row in rows_sync(conn, schema, "tally_lines", minutes=minutes, queues=wanted)]


def look(conn: Connection, schema: str, *, seconds: float) -> None:
    """Tell all supervisors that a page is being watched for so many *seconds*. They then report at once what runs."""
    conn.execute(statement("look", schema), {"seconds": seconds})


def as_contained(text: str) -> tuple[str | None, str | None]:
    """Turn the text of a search into (holds, says). Exactly one of the two is set.

    A JSON object or array must be contained in the payload. Any other text must occur in it. JSON that PostgreSQL's
    jsonb cannot store (NUL, lone surrogates, huge numbers) counts as text.
    """
    try:
        value = json.loads(text)
        sound = json.dumps(value, ensure_ascii=False, allow_nan=False).encode("utf-8")
    except (ValueError, RecursionError):
        return None, text
    if not isinstance(value, dict | list) or b"\\u0000" in sound:
        return None, text
    return text, None
