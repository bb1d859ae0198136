"""Fires schedules: enqueues one job per tick (scheduled time), however many supervisors are running.

    a worker reports its kinds and schedules    --> declare them, and again at each renewal interval
    each second, and when the next tick is due  --> poll --> plan schedules without a next tick --> fire those due

Every supervisor does this, whichever handlers it has. A firing is one statement, which locks the schedule's row or
skips it. So there is no leader, and a frozen or disconnected supervisor delays nothing.

Always true: the database's clock decides whether a schedule is due, and the local clock only how long to sleep. A
schedule may be paused, edited or retired at any moment, so only its row is authoritative.

A handler's schedule fires only while a running supervisor has that handler. If the handler was removed while no
supervisor was running, the schedule is retired without firing. Schedules added by an application always fire, once this
supervisor has stored the options of its handlers.

There may be thousands of schedules, so a poll reads only those that are due or new, and fires them in batches. If a
batch fails, its schedules are fired individually, so that a broken one does not block the others.

Elsewhere: computing ticks (timetable.py); the guarantees of the statements (sql/schedules.sql).
"""

import asyncio
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import lru_cache, partial
from typing import Any, Final

from supervisor.db.connections.link import DatabaseError, first_line
from supervisor.db.connections.shared_links import Caller
from supervisor.errors import CannotDecrypt, InvalidJob, InvalidSchedule
from supervisor.features.cron import queries as schedules_sql
from supervisor.features.cron.queries import MOST_OPEN, REFUSED, Fired, NextDue, Open, Unfilled
from supervisor.features.cron.timetable import Due, Timetable
from supervisor.metrics import bounded_label, metrics
from supervisor.metrics.gauges import Values
from supervisor.model.cron import MAX_MISSED, CronEntry
from supervisor.model.keys import filled_for_schedule
from supervisor.parent.idle_backoff import IdleBackoff
from supervisor.parent.periodic import Periodic
from supervisor.runtime import encryption
from supervisor.runtime.log import LogThrottle, get_logger
from supervisor.settings import Settings

_LOOK_S: Final = 1.0
_LOOK_WITHOUT_ENTRIES_S: Final = 5.0
_LOOK_AT_REST_S: Final = 30.0
_LEAST_S: Final = 0.002
_AGAIN_S: Final = 0.02
_TELL_AGAIN_S: Final = 600.0
_FILL_S: Final = 30.0
_TOGETHER: Final = 100  # maximum schedules per statement
_MOST_TICKS: Final = MAX_MISSED  # maximum jobs per statement, when catching up on missed ticks
_LATE_S: Final = 60.0  # a schedule is late if it should have fired more than this long ago
_CORRECT_IT: Final = "correct it with `supervisor schedules set`, or install the time zone's data"

log = get_logger("cron")


class CronRunner:
    """Fires schedules on behalf of one supervisor."""

    def __init__(
        self, link: Caller, settings: Settings, *, periodic: Periodic, idle: IdleBackoff, kinds_stored: asyncio.Event
    ) -> None:
        self._kinds_stored = kinds_stored
        self._fill_at = 0.0
        self._link = link
        self._schema = settings.schema_
        self._renew_s = settings.renew_every_s
        self._ttl_s = settings.heard_for_s
        self._periodic = periodic
        self._idle = idle
        self._kinds: tuple[str, ...] = ()
        self._entries: tuple[CronEntry, ...] = ()
        self._declared: set[str] = set()
        self._declare_at = 0.0
        self._now = asyncio.Event()
        self._wait_s = _LOOK_WITHOUT_ENTRIES_S
        self._any = self._without_entries = False
        self._repeats = LogThrottle(_TELL_AGAIN_S)

    def declare(self, kinds: Sequence[str], entries: Sequence[CronEntry]) -> None:
        """Set the kinds and schedules that the workers have reported."""
        if (self._kinds, self._entries) != (tuple(kinds), tuple(entries)):
            self._kinds, self._entries = tuple(kinds), tuple(entries)
            self._declare_at = 0.0
            self._now.set()

    def forget(self) -> None:
        """Stop declaring schedules, because the workers no longer claim jobs."""
        self._kinds, self._entries = (), ()

    async def withdraw(self) -> None:
        """End this supervisor's declarations before they expire, so that its successor does not fire them."""
        if self._declared:
            await self._link.call(lambda conn: schedules_sql.withdraw(conn, self._schema, sorted(self._declared)))

    async def run(self) -> None:
        """Poll and fire schedules until cancelled."""
        await self._kinds_stored.wait()  # schedules added at run time take their job options from the stored kinds
        while True:
            self._wait_s, self._without_entries = _LOOK_S, False
            await self._periodic.run(self._turn, "cron")
            await self._idle.wait(self._now, self._wait_s, _LOOK_AT_REST_S if self._without_entries else 0.0)
            self._now.clear()

    async def _turn(self) -> None:
        if self._kinds and (self._entries or self._any) and time.monotonic() >= self._declare_at:
            await self._declare()
        if encryption.keyring() is not None and time.monotonic() >= self._fill_at:
            await self._periodic.run(self._fill_all_keys, "cron")
        found = await self._link.call(lambda conn: schedules_sql.open_entries(conn, self._schema))
        self._any = bool(found)
        if found and self._kinds and not self._declared:  # its handlers may no longer have these schedules
            self._look_in(_LEAST_S)
            return
        self._without_entries = not (found or self._entries)
        self._wait_s = _LOOK_WITHOUT_ENTRIES_S if self._without_entries else _LOOK_S
        mine = [entry for entry in found if entry.defined]  # otherwise the handler is gone, or not declared yet
        new = [entry for entry in mine if entry.next_at is None]
        due = [entry for entry in mine if entry.next_at is not None and entry.next_at <= entry.now]
        for some in _parts(new):
            await self._periodic.run(partial(self._plan, some), "cron")
        for some in _parts(due):
            await self._fire_all(some)
        if len(new) >= MOST_OPEN or len(due) >= MOST_OPEN:
            self._look_in(_LEAST_S)
        for entry in mine:
            if entry.next_at is not None and entry.next_at > entry.now:
                self._look_in((entry.next_at - entry.now).total_seconds())

    def _look_in(self, seconds: float) -> None:
        self._wait_s = max(_LEAST_S, min(self._wait_s, seconds))

    async def _declare(self) -> None:
        self._declared.update(self._kinds)
        changed = await self._link.call(
            lambda conn: schedules_sql.declare(conn, self._schema, self._kinds, self._entries, ttl_s=self._ttl_s)
        )
        if changed is not None:
            self._declare_at = time.monotonic() + self._renew_s
        if changed:
            log.info("schedules.changed", names=changed[:20], entries=len(changed))

    async def _plan(self, entries: Sequence[Open]) -> None:
        # There may be thousands of new schedules, so compute this off the event loop.
        plans = await asyncio.to_thread(lambda: [_planned(entry) for entry in entries])
        for plan in plans:
            if plan.problem is not None:
                self._say_broken(plan.entry, plan.problem)
        if await self._link.call(lambda conn: schedules_sql.plan(conn, self._schema, plans)):
            self._look_in(_LEAST_S)

    async def _fire_all(self, entries: Sequence[Open]) -> None:
        """Fire *entries* in one statement, or individually if that fails."""
        try:
            await self._fire(entries)
        except DatabaseError:
            for entry in entries:
                await self._periodic.run(partial(self._fire_alone, entry), "cron")

    async def _fire_alone(self, entry: Open) -> None:
        """Fire *entry*. If the database rejects its job, recompute its keys, or else record why it cannot fire."""
        try:
            await self._fire([entry])
        except DatabaseError as error:
            if error.sqlstate != REFUSED:
                raise
            try:
                if await self._fill_keys(entry):
                    return
                reason = first_line(error).removeprefix("job 1: ")
            except (InvalidJob, CannotDecrypt) as cause:
                reason = str(cause)
            broken = NextDue(entry, None, f"its job is rejected: {reason}")
            self._say_broken(
                entry, broken.problem or "", "add the schedule again with a payload and options that match its handler"
            )
            await self._link.call(lambda conn: schedules_sql.plan(conn, self._schema, [broken]))

    async def _fill_keys(self, entry: Open) -> bool:
        """Recompute the job keys of *entry* if its handler has changed them. Return False if none were outdated."""
        found = await self._link.call(lambda conn: schedules_sql.unfilled(conn, self._schema, name=entry.name))
        if not found:
            return False
        made = [(schedule, _filled(schedule)) for schedule in found]
        await self._link.call(lambda conn: schedules_sql.store_keys(conn, self._schema, made))
        self._look_in(_AGAIN_S)
        return True

    async def _fill_all_keys(self) -> None:
        """Recompute the outdated keys of all schedules, so that an operator can run them before their next tick."""
        after = ""
        while found := await self._link.call(partial(schedules_sql.unfilled, schema=self._schema, after=after)):
            made = []
            for schedule in found:
                with suppress(InvalidJob, CannotDecrypt):  # its next tick stores and logs the reason
                    made.append((schedule, _filled(schedule)))
            await self._link.call(partial(schedules_sql.store_keys, schema=self._schema, made=made))
            after = found[-1].name
        self._fill_at = time.monotonic() + _FILL_S

    async def _fire(self, entries: Sequence[Open]) -> None:
        # Thousands of ticks may have been missed, so compute this off the event loop.
        found = await asyncio.to_thread(lambda: [(entry, _due(entry)) for entry in entries])
        broken = [NextDue(entry, None, due) for entry, due in found if isinstance(due, str)]
        if broken:
            for plan in broken:
                self._say_broken(plan.entry, plan.problem or "")
            await self._link.call(lambda conn: schedules_sql.plan(conn, self._schema, broken))
        known = [(entry, due) for entry, due in found if isinstance(due, Due)]
        fired = await self._link.call(lambda conn: schedules_sql.fire(conn, self._schema, known)) if known else {}
        self._look_in(_AGAIN_S)
        for entry, due in known:
            if entry.name in fired:  # else another supervisor has fired it, or is firing it
                self._fired(entry, due, fired[entry.name])

    def _fired(self, entry: Open, due: Due, fired: Fired) -> None:
        """Count and log what was fired."""
        kind, numbers = bounded_label("kind", entry.kind), metrics()
        if len(due.fire) > fired.held:
            numbers.schedule_fired.labels(kind).inc(len(due.fire) - fired.held)
            numbers.schedule_late_seconds.observe(max(0.0, fired.late_s))
        if fired.held:
            numbers.schedule_skipped.labels(kind).inc(fired.held)
            if self._repeats.allow(f"{entry.name} held") is not None:
                log.info(
                    "schedule.held",
                    name=entry.name,
                    ticks=fired.held,
                    job_id=fired.job,
                    reason="this job holds the schedule's unique key: it has not finished, or it keeps the key for a "
                    "while after finishing",
                    did="enqueued no job",
                )
        if due.skipped:
            numbers.schedule_skipped.labels(kind).inc(due.skipped)
            log.warning(
                "schedule.skipped",
                name=entry.name,
                ticks=due.skipped if due.exact else f"{due.skipped} or more",
                first=None if entry.next_at is None else entry.next_at.isoformat(),
                fired=len(due.fire),
                reason="these runs were missed: no supervisor was running, or the database was unavailable",
                remedy="to catch up on more missed runs, raise the schedule's option `missed`",
            )

    def _say_broken(self, entry: Open, problem: str, remedy: str = _CORRECT_IT) -> None:
        if self._repeats.allow(f"{entry.name} {problem}") is not None:
            log.error(
                "schedule.broken",
                name=entry.name,
                reason=problem,
                did="not running this schedule",
                remedy=remedy,
            )


def _filled(entry: Unfilled) -> dict[str, Any]:
    """The keys for the jobs of *entry*. Raises InvalidJob, CannotDecrypt."""
    return filled_for_schedule(entry.declared, (), encryption.open_(entry.payload))


def _parts(entries: Sequence[Open]) -> Iterator[Sequence[Open]]:
    """Split *entries* into batches of one statement each.

    A schedule whose jobs have a unique key is fired separately, because its enqueue may wait for another transaction.
    """
    part: list[Open] = []
    ticks = 0
    for entry in (entry for entry in entries if not entry.keyed or entry.next_at is None):
        most = min(entry.missed, 1 + int((entry.now - (entry.next_at or entry.now)).total_seconds()))  # one a second
        if len(part) == _TOGETHER or ticks + most > _MOST_TICKS:
            yield part
            part, ticks = [], 0
        part.append(entry)
        ticks += most
    if part:
        yield part
    yield from ([entry] for entry in entries if entry.keyed and entry.next_at is not None)


def _planned(entry: Open) -> NextDue:
    """When *entry* is due next, or why that cannot be computed."""
    try:
        next_at = _timetable(entry.cron, entry.tz).after(entry.plan_from or entry.now)
    except InvalidSchedule as error:
        return NextDue(entry, None, f"{error.field}: {error.reason}")
    return NextDue(entry, next_at, "cron: is never due within fifty years" if next_at is None else None)


def _due(entry: Open) -> Due | str:
    """Which ticks of *entry* are due, or why that cannot be computed."""
    assert entry.next_at is not None
    try:
        return _timetable(entry.cron, entry.tz).due(entry.next_at, entry.now, entry.missed)
    except InvalidSchedule as error:
        return f"{error.field}: {error.reason}"


@lru_cache(1000)
def _timetable(cron: str, zone: str) -> Timetable:
    return Timetable(cron, zone)


async def gauges(link: Caller, schema: str) -> Values:
    """Read the gauges of the schedules."""
    counts = await link.call(lambda conn: schedules_sql.counts(conn, schema, late_s=_LATE_S))
    return {
        "schedules": {(state,): getattr(counts, state) for state in ("open", "paused", "broken", "retired")},
        "schedule_overdue_seconds": {(): counts.overdue_s},
        "schedules_late": {(): counts.late},
    }
