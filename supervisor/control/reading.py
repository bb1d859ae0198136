"""Read jobs from a program: one by its id, or a page of those that match a filter.

    job = get_job(conn, 41)                                     # None if there is no such job
    page = list_jobs(conn, status="dead", kind="email.welcome")
    page = list_jobs(conn, status="dead", kind="email.welcome", before=page.next_before)

Each function accepts any connection that `enqueue` takes. With an async connection the caller awaits the answer.

Always true: a value is decrypted when it is used. So a missing key hides no job, and an encrypted value is never taken
for the value itself.

Elsewhere: the filter (selection.py); the statement (db/queries/details.py); a job in words (story.py).
"""

from __future__ import annotations

import json
from collections.abc import Coroutine, Iterator, Mapping
from dataclasses import dataclass, field, fields
from datetime import datetime
from typing import TYPE_CHECKING, Any, Final, Literal, Unpack, overload

from supervisor import adapters
from supervisor.control import paging
from supervisor.control.handler_steps import steps_of
from supervisor.control.jobs import ids_of
from supervisor.control.selection import JobFilter, select, with_filter
from supervisor.db.queries.details import details
from supervisor.db.sending import moment
from supervisor.db.statements import queue_schema
from supervisor.model.job_options import Enqueued, check_int
from supervisor.runtime.encryption import open_

if TYPE_CHECKING:
    from supervisor.adapters.operation import Operation
    from supervisor.model.connections import AsyncUserConn, UserConn

MAX_LISTED: Final = 1_000


def _value(text: str | None) -> Any:
    return None if text is None else json.loads(open_(text))


@dataclass(frozen=True, slots=True)
class ErrorInfo:
    """An error of one run of a job.

    Attributes:
        event: How the run ended, such as failed, crashed or dead.
        error: The message and the traceback.
        at: When the run ended.
        attempt: The number of its attempt.
    """

    at: datetime | None
    event: str
    attempt: int | None
    error: str


@dataclass(frozen=True, slots=True)
class StepInfo:
    """A step or a wait of a durable job.

    Attributes:
        name: As `answer_step` and `retry_jobs` take it: from its second use on with "#" and the number.
        kind: step, transaction, sleep, signal, message or jobs.
        state: done, failed, cancelled, waits, runs, in doubt, no value, undone, or superseded (by an undo).
        item: Its `item`, as a text. None if it has none, or if that is encrypted.
        failures: How many tries have failed.
        until: When its wait ends at the latest.
        signal: The signal that it waits for.
        jobs: The ids of the jobs that it has gathered.
        began_at, ended_at: When it began and ended.
        last_error: The error of its last failed try.
    """

    name: str
    kind: str
    state: str
    began_at: datetime | None
    ended_at: datetime | None
    failures: int
    last_error: str | None
    until: datetime | None
    signal: str | None
    jobs: tuple[int, ...]
    _stored: str | None = field(repr=False)
    item: str | None = None

    @property
    def value(self) -> Any:
        """What it has returned, as JSON data. None if nothing is kept. Raises CannotDecrypt."""
        return _value(self._stored)


@dataclass(frozen=True, slots=True)
class JobInfo:
    """A job in any state, at the moment when it was read. Most attributes are columns of the view `jobs`.

    Attributes:
        id, kind, queue, priority, max_attempts, tags: As the job was enqueued.
        unique_key, ordering_key, concurrency_key, rate_key, fair_key: Its keys. None: it has no such key, or has ended
            and the key is not kept.
        status: A job that waits for anything is queued.
        attempts, crashes: How many attempts it has used, and how often its process has died.
        created_at, started_at, finished_at: When it was enqueued, when its last run began, and when it ended.
        progress, progress_note: What its run has last given to `job.progress`.
        last_error: Its newest error.
        steps: Its steps and waits.
        run_at: When it is or was due.
        reason: Why it is dead or cancelled.
        waits_for: What a queued job waits for: parents, order, concurrency, rate, need, sleep, signal, message or jobs.
        errors: Its errors, the oldest first. At most ten are kept.
        result_until: Until when its result is or was kept.
    """

    id: int
    status: Literal["queued", "running", "done", "dead", "cancelled"]
    kind: str
    queue: str
    priority: int
    attempts: int
    max_attempts: int
    crashes: int
    created_at: datetime
    run_at: datetime
    started_at: datetime | None
    finished_at: datetime | None
    reason: str | None
    waits_for: str | None
    unique_key: str | None
    ordering_key: str | None
    concurrency_key: str | None
    rate_key: str | None
    fair_key: str | None
    tags: tuple[str, ...]
    progress: float | None
    progress_note: str | None
    result_until: datetime | None
    last_error: str | None = field(repr=False)
    errors: tuple[ErrorInfo, ...] = field(repr=False)
    steps: tuple[StepInfo, ...] = field(repr=False)
    _stored: tuple[str | None, str | None, str | None] = field(repr=False)

    @property
    def payload(self) -> dict[str, Any] | None:
        """Its payload. None for a done job without `@workflow` or SUPERVISOR_KEEP_PAYLOAD. Raises CannotDecrypt."""
        payload: dict[str, Any] | None = _value(self._stored[0])
        return payload

    @property
    def headers(self) -> dict[str, Any] | None:
        """Its headers. They are kept as long as the payload."""
        headers: dict[str, Any] | None = _value(self._stored[1])
        return headers

    @property
    def has_result(self) -> bool:
        """Whether a result is stored and has not expired."""
        return self._stored[2] is not None

    @property
    def result(self) -> Any:
        """What its handler has returned, as JSON data. None unless it `has_result`. Raises CannotDecrypt."""
        return _value(self._stored[2])


@dataclass(frozen=True, slots=True)
class JobList:
    """A page of jobs, the latest first. Iterate over it to get them.

    Attributes:
        jobs: The jobs of this page.
        next_before: Give it as `before` to get the next page. None: this is the last page.
    """

    jobs: tuple[JobInfo, ...]
    next_before: int | None

    def __iter__(self) -> Iterator[JobInfo]:
        return iter(self.jobs)

    def __len__(self) -> int:
        return len(self.jobs)


@overload
def get_job(conn: UserConn, job: Enqueued | int, *, schema: str | None = None) -> JobInfo | None: ...
@overload
def get_job(
    conn: AsyncUserConn, job: Enqueued | int, *, schema: str | None = None
) -> Coroutine[Any, Any, JobInfo | None]: ...
def get_job(
    conn: UserConn | AsyncUserConn, job: Enqueued | int, *, schema: str | None = None
) -> JobInfo | Coroutine[Any, Any, JobInfo | None] | None:
    """Read one job with its steps, errors and result. The role needs the rights of a reader.

    Args:
        conn: Any connection that `enqueue` takes. With an async connection, await the answer.
        job: The answer of `enqueue`, or the id.

    Returns:
        None if the job never existed, was deleted, or is done and no longer in the history.

    Raises:
        InvalidJob: *job* is no id. It is raised before any statement is sent.
        SchemaMissing: the database is not migrated.
    """
    where, ids = queue_schema(schema), ids_of([job])

    def operation() -> Operation[JobInfo | None]:
        return next(map(_job, (yield from details(where, ids))), None)

    return adapters.of(conn).run(operation())


@overload
def list_jobs(
    conn: UserConn,
    *,
    limit: int = 50,
    before: int | None = None,
    schema: str | None = None,
    **filters: Unpack[JobFilter],
) -> JobList: ...
@overload
def list_jobs(
    conn: AsyncUserConn,
    *,
    limit: int = 50,
    before: int | None = None,
    schema: str | None = None,
    **filters: Unpack[JobFilter],
) -> Coroutine[Any, Any, JobList]: ...
@with_filter
def list_jobs(
    conn: UserConn | AsyncUserConn,
    *,
    limit: int = 50,
    before: int | None = None,
    schema: str | None = None,
    **filters: Unpack[JobFilter],
) -> JobList | Coroutine[Any, Any, JobList]:
    """Read a page of the jobs that match the filter, the latest first, each as `get_job` does.

    Jobs that are enqueued meanwhile do not move the following pages. If few jobs match, many are read to fill a page.

    Args:
        limit: The most jobs on the page, up to 1,000.
        before: Only jobs with ids below this one: `next_before` of the previous page.

    Raises:
        InvalidJob: A value is bad. It is raised before any statement is sent.
        SchemaMissing: the database is not migrated.
    """
    where, wanted = queue_schema(schema), select(filters)
    check_int("limit", limit, 1, MAX_LISTED)
    if before is not None:
        check_int("before", before, 0, 2**63 - 1)

    def operation() -> Operation[JobList]:
        page = yield from paging.page(where, wanted, before=before, limit=limit)
        listed = {row.id: row.status for row in page.rows}
        found = map(_job, (yield from details(where, list(listed))))
        # A job may have got another status between the two statements.
        return JobList(tuple(job for job in found if job.status in (listed[job.id], *wanted.statuses)), page.older)

    return adapters.of(conn).run(operation())


def _job(row: Mapping[str, Any]) -> JobInfo:
    entries = row["errors"] if isinstance(row["errors"], list) else []
    own: dict[str, Any] = {
        "errors": tuple(
            ErrorInfo(moment(one.get("at")), one.get("event", ""), one.get("attempt"), one["error"])
            for one in entries
            if isinstance(one, dict) and one.get("error")  # the others are commands of operators
        ),
        "steps": tuple(
            StepInfo(
                told.name,
                told.kind,
                told.state,
                told.began_at,
                told.ended_at,
                told.failures,
                step["last_error"],
                step["until"],
                step["signal"],
                tuple(step["jobs"] or ()),
                step["value"] if told.state in ("done", "undone", "superseded") else None,
                told.item,
            )
            for told, step in zip(steps_of(row), row["steps"], strict=True)
        ),
        "tags": tuple(row["tags"] or ()),
        "_stored": (row["payload"], row["headers"], row["result"]),
    }
    return JobInfo(**{one.name: row[one.name] for one in fields(JobInfo) if one.name not in own}, **own)
