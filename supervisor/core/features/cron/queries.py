"""The SQL statements for schedules ("entries"), with one typed function for each.

    declare --> plan --> fire, fire, ...      for the supervisor, on its own connections
    entries, command                          for operators, as operations on a caller's connection

Always true: a firing is a single statement. If it is sent twice, the second one has no effect.

Elsewhere: what the statements do (sql/schedules.sql); when schedules are due (timetable.py); firing them (parent.py).
"""

import json
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from typing import Any, Final, NamedTuple

from psycopg import AsyncConnection

from supervisor.core.adapters.operation import Operation, Row, Rows, database_message, sqlstate
from supervisor.core.adapters.psycopg import PsycopgAdapter
from supervisor.core.db.fetch import rows, rows_sync, value
from supervisor.core.db.sending import ask, parse_timestamp
from supervisor.core.features.cron.timetable import DueTicks
from supervisor.core.model.cron import CronEntry
from supervisor.errors import InvalidSchedule, SchemaMissing
lazy from supervisor.core.model.connections import SyncConn

INVALID_PARAMETER_VALUE: Final = "22023"  # invalid_parameter_value
_TIMESTAMP_FIELDS: Final = ("set_at", "paused_at", "retired_at", "next_at", "last_tick", "last_at", "now", "added_at")

MAX_SCHEDULES_PER_POLL: Final = 1000
"""The maximum number of schedules that a supervisor fires, and plans, per poll."""


class ActiveSchedule(NamedTuple):
    """A schedule that is neither paused nor retired, with its effective settings.

    *can_fire* means that it can fire: an application added it, or a running supervisor has its handler.
    *has_unique_key* means that its jobs have a unique key. If *next_at* is None, the next tick is the first after
    *plan_from*.
    """

    name: str
    kind: str
    revision: int
    cron: str
    tz: str
    missed: int
    next_at: datetime | None
    problem: str | None
    now: datetime
    can_fire: bool
    has_unique_key: bool = False
    plan_from: datetime | None = None


class Schedule(NamedTuple):
    """A snapshot of a schedule's settings and state, as returned by `schedules`.

    Attributes:
        name: The schedule's name.
        kind, queue: The kind and queue of the jobs that the schedule enqueues.
        cron, tz, missed: The effective cron expression, time zone and maximum number of missed runs to catch up on,
            including any overrides from `set_schedule`. For an interval schedule, *cron* is a string such as "every
            90m".
        defined_cron, defined_tz, defined_missed: The same settings without overrides, as declared by the handler or
            passed to `add_schedule`.
        added_at: When the schedule was created with `add_schedule`, or None if a handler declares it.
        set_at, set_by: When an operator overrode the settings, and who did so.
        paused_at, paused_by: When the schedule was paused, and by whom.
        retired_at: When the schedule was retired because no running supervisor declares it any more.
        next_at: The next scheduled time.
        problem: Why the next scheduled time cannot be computed, or None if there is no problem.
        fired, skipped: How many scheduled times enqueued a job, and how many were skipped.
        last_tick, last_at, last_job: The last scheduled time that enqueued a job, when the job was actually enqueued,
            and the job's id.
        now: The time of this snapshot, by the database's clock.
        jitter_s: The maximum delay between a scheduled time and the time at which its job is due, in seconds.
    """

    name: str
    kind: str
    cron: str
    tz: str
    missed: int
    queue: str
    defined_cron: str
    defined_tz: str
    defined_missed: int
    set_at: datetime | None
    set_by: str | None
    paused_at: datetime | None
    paused_by: str | None
    retired_at: datetime | None
    next_at: datetime | None
    problem: str | None
    fired: int
    skipped: int
    last_tick: datetime | None
    last_at: datetime | None
    last_job: int | None
    now: datetime
    added_at: datetime | None = None
    jitter_s: float = 0.0

    @property
    def state(self) -> str:
        """One of `open` (active), `paused`, `retired` and `broken` (the next scheduled time cannot be computed)."""
        if self.retired_at is not None:
            return "retired"
        if self.paused_at is not None:
            return "paused"
        return "broken" if self.problem is not None else "open"

    @property
    def overdue_s(self) -> float:
        """How many seconds the next run is overdue. 0 if no run is due, or if the schedule is paused or retired."""
        if self.state in ("retired", "paused") or self.next_at is None:
            return 0.0
        return max(0.0, (self.now - self.next_at).total_seconds())


class FireResult(NamedTuple):
    """The result of firing a schedule.

    Attributes:
        job: The id of the last job that was enqueued, or None.
        late_s: How many seconds late the last tick was fired.
        duplicate_count: How many ticks enqueued no job, because another job holds the schedule's unique key.
    """

    job: int | None
    late_s: float
    duplicate_count: int = 0


class Digests(NamedTuple):
    """What identifies a supervisor's kinds and schedules in the database."""

    kinds: str
    entries: list[str]


async def digests_of(conn: AsyncConnection, schema: str, kinds: Sequence[str], entries: Iterable[CronEntry]) -> Digests:
    """Return the digests of a declaration. They depend on how the server writes JSON, so the server computes them."""
    [row] = await rows(conn, schema, "schedule_digests", kinds=list(kinds), entries=_entries_json(entries))
    return Digests(*row)


async def declare(
    conn: AsyncConnection,
    schema: str,
    kinds: Sequence[str],
    entries: Iterable[CronEntry],
    *,
    ttl_s: float,
    digests: Digests | None = None,
) -> list[str] | None:
    """Declare this supervisor's kinds and schedules, and return the names of the schedules that changed.

    With their *digests*, they are sent only if the database does not have them.
    Return None if another supervisor is declaring its own. The caller should try again.
    """
    result = []
    if digests is not None:
        result = await rows(conn, schema, "renew_schedules", digest=digests.kinds, digests=digests.entries, ttl_s=ttl_s)
    if not result:
        document = _entries_json(entries)
        result = await rows(conn, schema, "declare_schedules", kinds=list(kinds), entries=document, ttl_s=ttl_s)
    changed: list[str] | None = result[0][0]
    return changed


def _entries_json(entries: Iterable[CronEntry]) -> str:
    return json.dumps([entry_document(entry) for entry in entries])


def entry_document(entry: CronEntry) -> dict[str, Any]:
    """A handler's schedule as the columns of its row."""
    return {**entry._asdict(), "payload": json.loads(entry.payload), "options": json.loads(entry.options)}


async def withdraw(conn: AsyncConnection, schema: str, kinds: Sequence[str]) -> None:
    """Stop the declared schedules of those *kinds* that no running supervisor has."""
    await rows(conn, schema, "withdraw_schedules", kinds=list(kinds))


async def read_active_schedules(conn: AsyncConnection, schema: str) -> list[ActiveSchedule]:
    """Return up to MAX_SCHEDULES_PER_POLL due schedules, as many unplanned ones, and the one that is due next."""
    return [ActiveSchedule(*row) for row in await rows(conn, schema, "open_schedules", most=MAX_SCHEDULES_PER_POLL)]


class NextDue(NamedTuple):
    """A schedule's next tick, or the *problem* that prevents computing it."""

    entry: ActiveSchedule
    next_at: datetime | None
    problem: str | None = None


async def plan(conn: AsyncConnection, schema: str, plans: Iterable[NextDue]) -> int:
    """Store *plans*. Return how many of them were new."""
    documents = [
        {"name": entry.name, "revision": entry.revision, "next_at": next_at, "problem": problem}
        for entry, next_at, problem in plans
    ]
    return int(await value(conn, schema, "plan_schedules", plans=json.dumps(documents, default=datetime.isoformat)))


async def fire(
    conn: AsyncConnection, schema: str, due: Iterable[tuple[ActiveSchedule, DueTicks]]
) -> dict[str, FireResult]:
    """Fire the due ticks, and return the results by schedule name.

    A schedule is omitted if it can no longer be fired, for example because another supervisor has fired it.
    """
    documents = [
        {
            "name": entry.name,
            "revision": entry.revision,
            "at": entry.next_at,
            "ticks": ticks.to_fire,
            "skipped": ticks.skipped,
            "following": ticks.next,
        }
        for entry, ticks in due
    ]
    fired_rows = await rows(conn, schema, "fire_schedules", due=json.dumps(documents, default=datetime.isoformat))
    return {name: FireResult(*fired) for name, *fired in fired_rows}


async def read_job_options(conn: AsyncConnection, schema: str, name: str) -> Mapping[str, Any]:
    """The options of the jobs of the schedule *name*. They are empty if it has been removed."""
    found = await rows(conn, schema, "schedule_job_options", name=name)
    return found[0][0] if found else {}


class UnfilledSchedule(NamedTuple):
    """A schedule with an encrypted payload, and the handler's key templates that must be filled in from it."""

    name: str
    revision: int
    payload: str
    declared: dict[str, Any]


async def schedules_with_outdated_keys(
    conn: AsyncConnection, schema: str, *, name: str | None = None, after: str = ""
) -> list[UnfilledSchedule]:
    """The next page of schedules with outdated keys, ordered by name, or only the schedule *name*."""
    return [UnfilledSchedule(*row) for row in await rows(conn, schema, "unfilled_schedules", name=name, after=after)]


async def store_keys(
    conn: AsyncConnection, schema: str, new_keys: Sequence[tuple[UnfilledSchedule, Mapping[str, Any]]]
) -> None:
    """Store the result of `fill_schedule_keys` for each schedule."""
    documents = [{"name": entry.name, "revision": entry.revision, "filled": filled} for entry, filled in new_keys]
    await rows(conn, schema, "store_schedule_keys", made=json.dumps(documents))


class Counts(NamedTuple):
    """The number of schedules in each state, how many are late, and how long the oldest has been due."""

    open: int
    paused: int
    broken: int
    retired: int
    late: int
    overdue_s: float


async def counts(conn: AsyncConnection, schema: str, *, late_s: float) -> Counts:
    """Count the entries. An entry is late if it should have fired more than *late_s* seconds ago."""
    [row] = await rows(conn, schema, "schedule_counts", late_s=late_s)
    return Counts(*row)


def entries(schema: str, prefix: str | None = None, limit: int | None = None) -> Operation[list[Schedule]]:
    """List up to *limit* schedules whose names start with *prefix*, with retired ones last."""
    return read_schedules((yield from ask(schema, "schedules", prefix=prefix, most=limit)))


def list_schedules(conn: SyncConn, schema: str, *, prefix: str | None = None) -> list[Schedule]:
    """List the schedules, as `entries` does, on one of our own connections."""
    return PsycopgAdapter(conn).run(entries(schema, prefix))


def read_schedules(schedule_rows: Iterable[Sequence[Any]]) -> list[Schedule]:
    """Turn the rows of the statement `schedules` into objects."""
    time_indexes = [Schedule._fields.index(name) for name in _TIMESTAMP_FIELDS]
    schedules = []
    for row in schedule_rows:
        values = list(row)
        for index in time_indexes:
            values[index] = parse_timestamp(values[index])
        schedules.append(Schedule._make(values))
    return schedules


class PendingSchedule(NamedTuple):
    """A schedule with ticks that have not fired: from *next_at* on or, if that is None, after *plan_from*."""

    name: str
    kind: str
    revision: int
    cron: str
    tz: str
    next_at: datetime | None
    plan_from: datetime | None


def read_clock(conn: SyncConn, schema: str) -> datetime:
    """The time by the database's clock."""
    now: datetime = rows_sync(conn, schema, "schedule_clock")[0][0]
    return now


def pending_schedules(conn: SyncConn, schema: str, until: datetime, prefix: str) -> list[PendingSchedule]:
    """The schedules that may have ticks due up to *until*, ordered by name."""
    return [PendingSchedule(*row) for row in rows_sync(conn, schema, "due_schedules", until=until, prefix=prefix)]


def beat_last_runs(conn: SyncConn, schema: str, prefix: str) -> list[tuple[str, str]]:
    """The key and the stored value of each entry of Celery's stored scheduler."""
    return [(key, text) for key, text in rows_sync(conn, schema, "beat_last_runs", prefix=prefix)]


def skip_ticks(conn: SyncConn, schema: str, skips: Sequence[Mapping[str, Any]], until: datetime) -> set[str]:
    """Move schedules past *until*. Return the names of those that nobody else has changed first."""
    document = json.dumps(skips, default=datetime.isoformat)
    return {name for (name,) in rows_sync(conn, schema, "skip_ticks", skips=document, until=until)}


def skip_beat_runs(conn: SyncConn, schema: str, skips: Sequence[Mapping[str, Any]]) -> set[str]:
    """Replace the last runs of Celery's entries. Return the keys of those that nobody else has changed first."""
    return {key for (key,) in rows_sync(conn, schema, "skip_beat_runs", skips=json.dumps(skips))}


def command(schema: str, name: str, /, **arguments: object) -> Operation[Row]:
    """Send the command *name*, such as `pause_schedule`, and return its row. Raises as `command_rows` does."""
    [row] = yield from command_rows(schema, name, **arguments)
    return row


def command_rows(schema: str, name: str, /, **arguments: object) -> Operation[Rows]:
    """Send the command *name*, and return its rows.

    Raises:
        InvalidSchedule: The database rejected the command, which aborted the transaction.
    """
    try:
        return (yield from ask(schema, name, **arguments))
    except SchemaMissing:
        raise
    except Exception as error:
        if sqlstate(error) != INVALID_PARAMETER_VALUE:
            raise
        # The message of the SQL function begins with the name of the field.
        field, _, reason = database_message(error).partition(" ")
        raise InvalidSchedule(field.rstrip(":"), reason) from None
