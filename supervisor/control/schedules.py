"""Add schedules while the service runs, list all entries with their next runs, and give commands for them.

    add_schedule(conn, "report:42", report_daily, {"customer": 42}, cron="0 8 * * *", tz="Asia/Tokyo")
    remove_schedule(conn, "report:42")
    schedules(conn)                                    # every entry, with the settings that apply now
    pause_schedule(conn, "report.daily", by="ann")     # no job is added until the entry is resumed
    resume_schedule(conn, "report.daily")
    run_schedule(conn, "report.daily")                 # adds a job now; the planned runs stay as they are
    set_schedule(conn, "report.daily", cron="0 4 * * *", tz="UTC", missed="skip")
    unset_schedule(conn, "report.daily")               # the handler's own settings apply again

An entry is a schedule. If a handler declares it, its name is the handler's kind, or KIND:NAME. A tick is a time at
which the entry is due. An entry fires when a supervisor adds its job for a tick.

Each function accepts any connection that `enqueue` takes. With an async connection the caller awaits the answer. The
command is part of the caller's transaction. It takes effect when that commits, and all supervisors know of it within a
second.

Always true: `check_command` finds every mistake in the arguments of a command before anything is sent. The
next runs that are shown are the ones that supervisors will fire: both are computed from the same row by the same code.

Elsewhere: the page for users (docs/cron.md); ticks (model/timetable.py); the statements (db/queries/schedules.py,
functions/085_cron.sql).
"""

from __future__ import annotations

import json
import warnings
from collections.abc import Callable, Coroutine, Mapping
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar, Unpack, overload

from supervisor import adapters
from supervisor.db.queries import enqueue as enqueue_sql
from supervisor.db.queries import schedules as schedules_sql
from supervisor.db.queries.schedules import Schedule
from supervisor.db.statements import queue_schema
from supervisor.errors import InvalidJob, InvalidSchedule
from supervisor.model.cron import check_missed, read_timing
from supervisor.model.cron_pitfalls import warn_of_schedule, year_field
from supervisor.model.handler import Handler
from supervisor.model.intervals import check_jitter, interval_of
from supervisor.model.keys import filled_for_schedule
from supervisor.model.new_job import NewJob, job_options
from supervisor.model.options import ScheduledOptions
from supervisor.model.payload import EMPTY, check_text
from supervisor.model.timetable import Timetable, check_zone, misleading_step
from supervisor.runtime import encryption
from supervisor.runtime.advice import warn

if TYPE_CHECKING:
    from supervisor.adapters.operation import Operation, Row
    from supervisor.model.connections import AsyncUserConn, UserConn

__all__ = [
    "Added",
    "Schedule",
    "ScheduledOptions",
    "add_schedule",
    "next_ticks",
    "pause_schedule",
    "remove_schedule",
    "resume_schedule",
    "run_schedule",
    "schedules",
    "set_schedule",
    "unset_schedule",
]

T = TypeVar("T")

MAX_BY_BYTES: Final = 200
MAX_NAME_BYTES: Final = 300
MAX_PAYLOAD_BYTES: Final = 16 * 1024


def check_command(
    name: str, *, by: str | None = None, cron: str | None = None, tz: str | None = None, missed: int | None = None
) -> None:
    """Raise InvalidSchedule for a bad name or setting. The error names the field."""
    try:
        check_text("name", name, max_bytes=MAX_NAME_BYTES)
        if by is not None:
            check_text("by", by, max_bytes=MAX_BY_BYTES)
    except InvalidJob as error:
        raise InvalidSchedule(error.field, error.reason) from None
    if tz is not None:
        check_zone(tz)
    if cron is not None:
        Timetable(cron)
    if missed:
        check_missed(missed)


check_order = check_command
"""Deprecated name of `check_command`."""


def read_missed(text: str) -> int:
    """Read how many missed ticks are fired at most: a word, or a number as text. Errors are those of `check_missed`."""
    return check_missed(int(text) if text.isdecimal() and text.isascii() and len(text) < 10 else text)


def missed_word(missed: int) -> str:
    """Write `missed` as people do: skip, once, or the number."""
    return {0: "skip", 1: "once"}.get(missed, str(missed))


def next_runs(entry: Schedule, count: int) -> list[datetime]:
    """The next *count* ticks of *entry*, in its own time zone. For a paused entry, as if it was resumed now.

    The list is empty if the entry is retired, or if this machine cannot use its expression or time zone.
    """
    if entry.retired_at is not None:
        return []
    try:
        zone, table = check_zone(entry.tz), Timetable(entry.cron, entry.tz)
    except InvalidSchedule:
        return []
    planned = entry.next_at if entry.state == "open" else None
    begin = entry.now if planned is None else planned.astimezone(UTC) - timedelta(seconds=1)
    return [tick.astimezone(zone) for tick in table.upcoming(begin, count)]


def next_ticks(
    cron: str | None = None,
    *,
    every: timedelta | float | None = None,
    tz: str | None = None,
    count: int = 3,
    after: datetime | None = None,
) -> list[datetime]:
    """Return the next *count* ticks of a schedule with these settings, in its time zone. It needs no database.

    Args:
        cron, every, tz: As for `add_schedule`, or the `cron` and `tz` of a Schedule.
        after: The default is now, by the clock of this machine.

    Raises:
        InvalidSchedule: A value is bad.
    """
    typed = cron
    cron, tz = read_timing(cron, every, tz)
    ticks = Timetable(cron, tz or "UTC").upcoming(after.astimezone(UTC) if after else datetime.now(UTC), count)
    if (reason := misleading_step(cron)) is not None:
        warnings.warn(f"cron {reason}", RuntimeWarning, stacklevel=2)
    if (reason := year_field(typed)) is not None:
        warn(f"cron {typed!r} {reason}")
    warn_of_schedule(typed or cron, typed, cron, tz)
    return [tick.astimezone(check_zone(tz or "UTC")) for tick in ticks]


class Added(NamedTuple):
    """The answer of `run_schedule`: a job's id, and whether the job was added.

    If it was not added, the id is that of the job that already holds the handler's unique key.

    Attributes:
        id: The id of the job.
        created: Whether this call added it.
    """

    id: int
    created: bool


@overload
def add_schedule(
    conn: UserConn,
    name: str,
    kind: str | Handler[...],
    payload: Mapping[str, Any] | None = None,
    *,
    cron: str | None = None,
    every: timedelta | float | None = None,
    jitter: timedelta | float | None = None,
    tz: str | None = None,
    missed: int | str = "once",
    schema: str | None = None,
    **options: Unpack[ScheduledOptions],
) -> bool: ...
@overload
def add_schedule(
    conn: AsyncUserConn,
    name: str,
    kind: str | Handler[...],
    payload: Mapping[str, Any] | None = None,
    *,
    cron: str | None = None,
    every: timedelta | float | None = None,
    jitter: timedelta | float | None = None,
    tz: str | None = None,
    missed: int | str = "once",
    schema: str | None = None,
    **options: Unpack[ScheduledOptions],
) -> Coroutine[Any, Any, bool]: ...
def add_schedule(
    conn: UserConn | AsyncUserConn,
    name: str,
    kind: str | Handler[...],
    payload: Mapping[str, Any] | None = None,
    *,
    cron: str | None = None,
    every: timedelta | float | None = None,
    jitter: timedelta | float | None = None,
    tz: str | None = None,
    missed: int | str = "once",
    schema: str | None = None,
    **options: Unpack[ScheduledOptions],
) -> bool | Coroutine[Any, Any, bool]:
    """Add a schedule, for instance one for each customer, or change the one with this *name*.

    It is part of the caller's transaction, and fires from its next tick on. If no supervisor runs at that tick, it
    counts as missed. `next_ticks` says when the ticks are.

    With encryption, supervisors fill the handler's keys anew when it changes them. Until then `run_schedule` is
    refused.

    Args:
        name: Up to 300 bytes. It must not be the name of an entry that a handler declares.
        kind: The name of a handler, or the Handler, which checks the payload.
        payload: The arguments of each job, at most 16 KiB as JSON.
        cron: Five fields, or six with the second first. A line of a crontab is accepted too. A step beyond its
            field, as in "*/90", or a year at the end is refused, unless a schedule has this expression already.
        every, jitter: An interval in place of *cron*, and the most time by which jobs are due later, as for Cron.
        tz: The name of a time zone, such as Europe/Paris. The default is UTC.
        missed: How many missed ticks are fired later: "skip", "once" or a number up to 1,000.
        options: Those of the jobs. If one is not given, the handler's own applies.

    Returns:
        True if the schedule is new, False if it was changed. A changed schedule gets all of these values. It stays
        paused if it was, and keeps its next tick if *cron* and *tz* are the same.

    Raises:
        InvalidSchedule, InvalidJob: A value is bad; the error names the field and is raised before any statement is
            sent. Or a handler declares this name; then the database's error aborted the transaction.
        SchemaMissing: the database is not migrated; its error aborted the transaction.
    """
    typed, most = cron, check_missed(missed)
    cron, tz = read_timing(cron, every, tz)
    zone, jitter_s = tz or "UTC", check_jitter(jitter)
    check_command(name, cron=cron, tz=zone)
    warn_of_schedule(name, typed, cron, tz)
    if not isinstance(kind, str) and not hasattr(kind, "kind"):
        raise InvalidJob(
            "kind",
            f"must be a name or a handler, not {type(kind).__name__}: instead of handler.at(tags=...), give the "
            "handler itself, and its options as keywords of add_schedule",
        )
    # The handler decides the options that are not set here, so a later release can change them.
    named = kind if isinstance(kind, str) else kind.kind
    content = payload if isinstance(kind, str) else str(kind.from_payload(payload or {}).payload_json)
    job = NewJob(named, content, **job_options(options))
    if not isinstance(kind, str):  # the database knows only some of the defaults
        job = job.filled({"arguments": kind.arguments})
    check_text("payload", job.payload_json, max_bytes=MAX_PAYLOAD_BYTES)
    where = queue_schema(schema)

    def operation() -> Operation[bool]:
        timing = yield from _timing(where, name, typed, cron)
        chosen = job.chosen("skip")
        if encryption.keyring() is not None:  # the database cannot fill keys from an encrypted payload
            declared = (yield from enqueue_sql.declared(where, [job.kind])).get(job.kind, {})
            chosen = job.filled({"arguments": declared.get("arguments", {})}).chosen("skip")
            chosen["filled"] = filled_for_schedule(declared, job.keys, job.payload_json)
        chosen.pop("on_conflict", None)
        if job.headers_json != EMPTY:
            chosen["headers"] = json.loads(job.headers_json)
        row = yield from schedules_sql.command(
            where, "add_schedule", name=name, kind=job.kind, payload=job.sealed().payload_json, tz=zone,
            missed=most, options=json.dumps(chosen), jitter=jitter_s, **timing,
        )  # fmt: skip
        return _first(row)

    return adapters.of(conn, InvalidSchedule).run(operation())


@overload
def remove_schedule(conn: UserConn, name: str, *, schema: str | None = None) -> bool: ...
@overload
def remove_schedule(conn: AsyncUserConn, name: str, *, schema: str | None = None) -> Coroutine[Any, Any, bool]: ...
def remove_schedule(
    conn: UserConn | AsyncUserConn, name: str, *, schema: str | None = None
) -> bool | Coroutine[Any, Any, bool]:
    """Remove a schedule that `add_schedule` has added. Return whether there was one. Jobs that it has added stay.

    Errors are those of `pause_schedule`. An entry that a handler declares cannot be removed; pause it.
    """
    check_command(name)
    return _send(conn, schema, _first, "remove_schedule", name=name)


@overload
def schedules(conn: UserConn, *, prefix: str | None = None, schema: str | None = None) -> list[Schedule]: ...
@overload
def schedules(
    conn: AsyncUserConn, *, prefix: str | None = None, schema: str | None = None
) -> Coroutine[Any, Any, list[Schedule]]: ...
def schedules(
    conn: UserConn | AsyncUserConn, *, prefix: str | None = None, schema: str | None = None
) -> list[Schedule] | Coroutine[Any, Any, list[Schedule]]:
    """List the entries, retired ones last. `next_ticks` computes when an entry is due.

    Args:
        prefix: Only entries whose names begin with this.

    Raises:
        SchemaMissing: the database is not migrated; its error aborted the transaction.
    """
    return adapters.of(conn, InvalidSchedule).run(schedules_sql.entries(queue_schema(schema), prefix))


@overload
def pause_schedule(conn: UserConn, name: str, *, by: str | None = None, schema: str | None = None) -> bool: ...
@overload
def pause_schedule(
    conn: AsyncUserConn, name: str, *, by: str | None = None, schema: str | None = None
) -> Coroutine[Any, Any, bool]: ...
def pause_schedule(
    conn: UserConn | AsyncUserConn, name: str, *, by: str | None = None, schema: str | None = None
) -> bool | Coroutine[Any, Any, bool]:
    """Pause entry *name*: it does not fire until it is resumed. Ticks during the pause do not count as missed.

    Args:
        by: The name of the person or program that pauses the entry. It is shown to operators; at most 200 bytes.

    Returns:
        True if this call paused the entry, False if it was paused already.

    Raises:
        InvalidSchedule: A value is bad; the error names the field and is raised before any statement is sent. Or there
            is no such entry; then the database's error aborted the transaction.
        SchemaMissing: the database is not migrated; its error aborted the transaction.
    """
    check_command(name, by=by)
    return _send(conn, schema, _first, "pause_schedule", name=name, by=by)


@overload
def resume_schedule(conn: UserConn, name: str, *, schema: str | None = None) -> bool: ...
@overload
def resume_schedule(conn: AsyncUserConn, name: str, *, schema: str | None = None) -> Coroutine[Any, Any, bool]: ...
def resume_schedule(
    conn: UserConn | AsyncUserConn, name: str, *, schema: str | None = None
) -> bool | Coroutine[Any, Any, bool]:
    """Let entry *name* fire again, from its next tick on. Return whether it was paused.

    Errors are those of `pause_schedule`.
    """
    check_command(name)
    return _send(conn, schema, _first, "resume_schedule", name=name)


@overload
def run_schedule(conn: UserConn, name: str, *, by: str | None = None, schema: str | None = None) -> Added: ...
@overload
def run_schedule(
    conn: AsyncUserConn, name: str, *, by: str | None = None, schema: str | None = None
) -> Coroutine[Any, Any, Added]: ...
def run_schedule(
    conn: UserConn | AsyncUserConn, name: str, *, by: str | None = None, schema: str | None = None
) -> Added | Coroutine[Any, Any, Added]:
    """Add a job of entry *name* now, even if the entry is paused. Its ticks stay as they are.

    Errors are those of `pause_schedule`.
    """
    check_command(name, by=by)
    return _send(conn, schema, _added, "run_schedule", name=name, by=by)


@overload
def set_schedule(
    conn: UserConn,
    name: str,
    *,
    cron: str | None = None,
    every: timedelta | float | None = None,
    jitter: timedelta | float | None = None,
    tz: str | None = None,
    missed: int | str | None = None,
    by: str | None = None,
    schema: str | None = None,
) -> None: ...
@overload
def set_schedule(
    conn: AsyncUserConn,
    name: str,
    *,
    cron: str | None = None,
    every: timedelta | float | None = None,
    jitter: timedelta | float | None = None,
    tz: str | None = None,
    missed: int | str | None = None,
    by: str | None = None,
    schema: str | None = None,
) -> Coroutine[Any, Any, None]: ...
def set_schedule(
    conn: UserConn | AsyncUserConn,
    name: str,
    *,
    cron: str | None = None,
    every: timedelta | float | None = None,
    jitter: timedelta | float | None = None,
    tz: str | None = None,
    missed: int | str | None = None,
    by: str | None = None,
    schema: str | None = None,
) -> Coroutine[Any, Any, None] | None:
    """Set when entry *name* runs, in place of what its handler declares.

    The settings apply from the next tick on, and stay until `unset_schedule`, even if a new release changes the
    handler. Settings that are None stay as they are. A tick that was due but has not fired yet is dropped.

    Args:
        cron: Five fields, or six with the second first. A line of a crontab is accepted too. A step beyond its
            field, as in "*/90", or a year at the end is refused, unless a schedule has this expression already.
        every, jitter: An interval in place of *cron*, and the most time by which jobs are due later, as for Cron.
        tz: The name of a time zone, such as Europe/Paris.
        missed: How many missed ticks are fired later: "skip", "once" or a number up to 1,000.
        by: As for `pause_schedule`.

    Raises:
        InvalidSchedule: A value is bad; the error names the field and is raised before any statement is sent. Or there
            is no such entry; then the database's error aborted the transaction.
        SchemaMissing: the database is not migrated; its error aborted the transaction.
    """
    if all(one is None for one in (cron, every, jitter, tz, missed)):
        raise InvalidSchedule("cron", "or tz or missed must be given, or every or jitter: there is nothing to set")
    typed, most = cron, None if missed is None else check_missed(missed)
    if cron is not None or every is not None:
        cron, tz = read_timing(cron, every, tz)
    check_command(name, by=by, cron=cron, tz=tz, missed=most)
    if cron is not None:
        warn_of_schedule(name, typed, cron, tz)
    where, jitter_s = queue_schema(schema), None if jitter is None else check_jitter(jitter)

    def operation() -> Operation[None]:
        timing = yield from _timing(where, name, typed, cron)
        yield from schedules_sql.command(
            where, "set_schedule", name=name, tz=tz, missed=most, by=by, jitter=jitter_s, **timing
        )

    return adapters.of(conn, InvalidSchedule).run(operation())


@overload
def unset_schedule(conn: UserConn, name: str, *, schema: str | None = None) -> bool: ...
@overload
def unset_schedule(conn: AsyncUserConn, name: str, *, schema: str | None = None) -> Coroutine[Any, Any, bool]: ...
def unset_schedule(
    conn: UserConn | AsyncUserConn, name: str, *, schema: str | None = None
) -> bool | Coroutine[Any, Any, bool]:
    """Let the handler's own settings apply to entry *name* again. Return whether anything was set.

    Errors are those of `pause_schedule`.
    """
    check_command(name)
    return _send(conn, schema, _first, "unset_schedule", name=name)


def _first(row: Row) -> bool:
    return bool(row[0])


def _added(row: Row) -> Added:
    return Added(*row)


def _timing(schema: str, name: str, typed: str | None, cron: str | None) -> Operation[dict[str, object]]:
    """The arguments `cron` and `every` of a statement. A refusal here leaves the caller's transaction usable."""
    if (seconds := interval_of(cron)) is not None:
        return {"cron": None, "every": float(seconds)}
    if cron is not None and (reason := year_field(typed) or misleading_step(cron)) is not None:
        if not _first((yield from schedules_sql.command(schema, "cron_in_use", cron=cron))):
            raise InvalidSchedule("cron", reason)
        if year_field(typed):
            warn(f"schedule {name!r}: cron {typed!r} {reason}. It is accepted because a schedule has {cron!r} already")
        if (step := misleading_step(cron)) is not None:
            warnings.warn(f"cron {step}", RuntimeWarning, stacklevel=1)
    return {"cron": cron, "every": None}


def _send(
    conn: UserConn | AsyncUserConn, schema: str | None, read: Callable[[Row], T], name: str, /, **arguments: object
) -> T | Coroutine[Any, Any, T]:
    """Send the command *name*. Return what *read* makes of the row that the database answers."""
    where = queue_schema(schema)

    def operation() -> Operation[T]:
        return read((yield from schedules_sql.command(where, name, **arguments)))

    return adapters.of(conn, InvalidSchedule).run(operation())
