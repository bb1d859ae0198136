"""Fires schedules: enqueues one job per tick (scheduled time), however many supervisors are running.

    a worker reports its kinds and schedules    --> declare them, and renew them by their digests
    each second, and when the next tick is due  --> poll --> plan schedules without a next tick --> fire those due

Every supervisor does this, whichever handlers it has. A firing is one statement, which locks the schedule's row or
skips it. So there is no leader, and a frozen or disconnected supervisor delays nothing. Without
SUPERVISOR_FIRE_SCHEDULES, a supervisor does everything but the last step.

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
import json
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

from supervisor.core.db.connections.link import DatabaseError, first_line
from supervisor.core.db.connections.shared_links import AnyLink
from supervisor.core.features.cron import queries as schedules_sql
from supervisor.core.features.cron.pitfalls import holds_key_until_next_run, warn_of_held_key
from supervisor.core.features.cron.queries import (
    INVALID_PARAMETER_VALUE,
    MAX_SCHEDULES_PER_POLL,
    ActiveSchedule,
    FireResult,
    NextDue,
    UnfilledSchedule,
)
from supervisor.core.features.cron.timetable import DueTicks, cached_timetable
from supervisor.core.metrics import bounded_label, metrics
from supervisor.core.metrics.gauges import GaugeValues
from supervisor.core.model.cron import MAX_MISSED, CronEntry
from supervisor.core.model.keys import fill_schedule_keys
from supervisor.core.runtime import encryption
from supervisor.core.runtime.log import LogThrottle, get_logger
from supervisor.core.settings import Settings
from supervisor.errors import CannotDecrypt, InvalidJob, InvalidSchedule
from supervisor.service.parent.idle_backoff import IdleBackoff
from supervisor.service.parent.periodic import Periodic

_POLL_S: Final = 1.0
_POLL_WITHOUT_ENTRIES_S: Final = 5.0
_IDLE_POLL_S: Final = 30.0
_MIN_WAIT_S: Final = 0.002
_RECHECK_S: Final = 0.02
_LOG_EVERY_S: Final = 600.0
_FILL_KEYS_EVERY_S: Final = 30.0
_MAX_BATCH_SIZE: Final = 100  # maximum schedules per statement
_MAX_TICKS: Final = MAX_MISSED  # maximum jobs per statement, when catching up on missed ticks
_LATE_S: Final = 60.0  # a schedule is late if it should have fired more than this long ago
_DEFAULT_REMEDY: Final = "correct it with `supervisor schedules set`, or install the time zone's data"

log = get_logger("cron")


class CronRunner:
    """Fires schedules on behalf of one supervisor."""

    def __init__(
        self, link: AnyLink, settings: Settings, *, periodic: Periodic, idle: IdleBackoff, kinds_stored: asyncio.Event
    ) -> None:
        self._kinds_stored = kinds_stored
        self._fill_keys_at = 0.0
        self._link = link
        self._schema = settings.schema_
        self._fires = settings.fire_schedules
        self._renew_s = settings.renew_every_s
        self._ttl_s = settings.heard_for_s
        self._periodic = periodic
        self._idle = idle
        self._kinds: tuple[str, ...] = ()
        self._entries: tuple[CronEntry, ...] = ()
        self._digests: dict[object, schedules_sql.Digests] = {}  # of the latest kinds and entries
        self._declared_kinds: set[str] = set()
        self._declare_at = 0.0
        self._wakeup = asyncio.Event()
        self._wait_s = _POLL_WITHOUT_ENTRIES_S
        self._found_entries = self._without_entries = False
        self._log_throttle = LogThrottle(_LOG_EVERY_S)

    def declare(self, kinds: Sequence[str], entries: Sequence[CronEntry]) -> None:
        """Set the kinds and schedules that the workers have reported."""
        if (self._kinds, self._entries) != (tuple(kinds), tuple(entries)):
            self._kinds, self._entries = tuple(kinds), tuple(entries)
            self._declare_at = 0.0
            self._wakeup.set()

    def stop_declaring(self) -> None:
        """Stop declaring schedules, because the workers no longer claim jobs."""
        self._kinds, self._entries = (), ()

    async def withdraw(self) -> None:
        """End this supervisor's declarations before they expire, so that its successor does not fire them."""
        if self._declared_kinds:
            await self._link.call(lambda conn: schedules_sql.withdraw(conn, self._schema, sorted(self._declared_kinds)))

    async def run(self) -> None:
        """Poll and fire schedules until cancelled."""
        await self._kinds_stored.wait()  # schedules added at run time take their job options from the stored kinds
        while True:
            self._wait_s = _POLL_S
            self._without_entries = False
            await self._periodic.run(self._poll, "cron")
            await self._idle.wait(self._wakeup, self._wait_s, _IDLE_POLL_S if self._without_entries else 0.0)
            self._wakeup.clear()

    async def _poll(self) -> None:
        if self._kinds and (self._entries or self._found_entries) and time.monotonic() >= self._declare_at:
            await self._declare()
        if encryption.keyring() is not None and time.monotonic() >= self._fill_keys_at:
            await self._periodic.run(self._fill_all_keys, "cron")
        entries = await self._link.call(lambda conn: schedules_sql.read_active_schedules(conn, self._schema))
        self._found_entries = bool(entries)
        if entries and self._kinds and not self._declared_kinds:  # its handlers may no longer have these schedules
            self._poll_within(_MIN_WAIT_S)
            return
        self._without_entries = not (entries or self._entries)
        self._wait_s = _POLL_WITHOUT_ENTRIES_S if self._without_entries else _POLL_S
        defined = [entry for entry in entries if entry.can_fire]  # otherwise the handler is gone, or not declared yet
        unplanned = [entry for entry in defined if entry.next_at is None]
        due = [entry for entry in defined if self._fires and entry.next_at is not None and entry.next_at <= entry.now]
        for batch in _parts(unplanned):
            await self._periodic.run(partial(self._plan, batch), "cron")
        for batch in _parts(due):
            await self._fire_all(batch)
        if len(unplanned) >= MAX_SCHEDULES_PER_POLL or len(due) >= MAX_SCHEDULES_PER_POLL:
            self._poll_within(_MIN_WAIT_S)
        for entry in defined:
            if entry.next_at is not None and entry.next_at > entry.now:
                self._poll_within((entry.next_at - entry.now).total_seconds())

    def _poll_within(self, seconds: float) -> None:
        self._wait_s = max(_MIN_WAIT_S, min(self._wait_s, seconds))

    async def _declare(self) -> None:
        declaration = self._kinds, self._entries
        self._declared_kinds.update(self._kinds)
        if (digests := self._digests.get(declaration)) is None:
            digests = await self._link.call(lambda conn: schedules_sql.digests_of(conn, self._schema, *declaration))
            self._digests = {declaration: digests}
            await asyncio.to_thread(_warn_of_held_keys, declaration[1])
        changed = await self._link.call(
            lambda conn: schedules_sql.declare(conn, self._schema, *declaration, ttl_s=self._ttl_s, digests=digests)
        )
        if changed is not None:
            self._declare_at = time.monotonic() + self._renew_s
        if changed:
            log.info("schedules.changed", names=changed[:20], entries=len(changed))

    async def _plan(self, entries: Sequence[ActiveSchedule]) -> None:
        # There may be thousands of new schedules, so compute this off the event loop.
        plans = await asyncio.to_thread(lambda: [_next_due(entry) for entry in entries])
        for plan in plans:
            if plan.problem is not None:
                self._log_broken(plan.entry, plan.problem)
        if await self._link.call(lambda conn: schedules_sql.plan(conn, self._schema, plans)):
            self._poll_within(_MIN_WAIT_S)

    async def _fire_all(self, entries: Sequence[ActiveSchedule]) -> None:
        """Fire *entries* in one statement, or individually if that fails."""
        try:
            await self._fire(entries)
        except DatabaseError:
            for entry in entries:
                await self._periodic.run(partial(self._fire_alone, entry), "cron")

    async def _fire_alone(self, entry: ActiveSchedule) -> None:
        """Fire *entry*. If the database rejects its job, recompute its keys, or else record why it cannot fire."""
        try:
            await self._fire([entry])
        except DatabaseError as error:
            if error.sqlstate != INVALID_PARAMETER_VALUE:
                raise
            try:
                if await self._fill_keys(entry):
                    return
                reason = first_line(error).removeprefix("job 1: ")
            except (InvalidJob, CannotDecrypt) as cause:
                reason = str(cause)
            broken = NextDue(entry, None, f"its job is rejected: {reason}")
            self._log_broken(
                entry, broken.problem or "", "add the schedule again with a payload and options that match its handler"
            )
            await self._link.call(lambda conn: schedules_sql.plan(conn, self._schema, [broken]))

    async def _fill_keys(self, entry: ActiveSchedule) -> bool:
        """Recompute the job keys of *entry* if its handler has changed them. Return False if none were outdated."""
        outdated = await self._link.call(
            lambda conn: schedules_sql.schedules_with_outdated_keys(conn, self._schema, name=entry.name)
        )
        if not outdated:
            return False
        new_keys = [(schedule, _job_keys(schedule)) for schedule in outdated]
        await self._link.call(lambda conn: schedules_sql.store_keys(conn, self._schema, new_keys))
        self._poll_within(_RECHECK_S)
        return True

    async def _fill_all_keys(self) -> None:
        """Recompute the outdated keys of all schedules, so that an operator can run them before their next tick."""
        after = ""
        while outdated := await self._link.call(
            partial(schedules_sql.schedules_with_outdated_keys, schema=self._schema, after=after)
        ):
            new_keys = []
            for schedule in outdated:
                with suppress(InvalidJob, CannotDecrypt):  # its next tick stores and logs the reason
                    new_keys.append((schedule, _job_keys(schedule)))
            await self._link.call(partial(schedules_sql.store_keys, schema=self._schema, new_keys=new_keys))
            after = outdated[-1].name
        self._fill_keys_at = time.monotonic() + _FILL_KEYS_EVERY_S

    async def _fire(self, entries: Sequence[ActiveSchedule]) -> None:
        # Thousands of ticks may have been missed, so compute this off the event loop.
        computed = await asyncio.to_thread(lambda: [(entry, _due_ticks(entry)) for entry in entries])
        broken = [NextDue(entry, None, due) for entry, due in computed if isinstance(due, str)]
        if broken:
            for plan in broken:
                self._log_broken(plan.entry, plan.problem or "")
            await self._link.call(lambda conn: schedules_sql.plan(conn, self._schema, broken))
        fireable = [(entry, due) for entry, due in computed if isinstance(due, DueTicks)]
        fired = await self._link.call(lambda conn: schedules_sql.fire(conn, self._schema, fireable)) if fireable else {}
        self._poll_within(_RECHECK_S)
        for entry, due in fireable:
            if entry.name in fired:  # else another supervisor has fired it, or is firing it
                self._report_fired(entry, due, fired[entry.name])
                if fired[entry.name].duplicate_count and self._log_throttle.allow(f"{entry.name} key") is not None:
                    await self._periodic.run(partial(self._check_unique_for, entry), "cron")

    async def _check_unique_for(self, entry: ActiveSchedule) -> None:
        """Warn if *entry* blocks its own runs. Only its row shows that if it was added in SQL, or changed later."""
        options = await self._link.call(lambda conn: schedules_sql.read_job_options(conn, self._schema, entry.name))
        if await asyncio.to_thread(holds_key_until_next_run, entry.cron, entry.tz, options):
            warn_of_held_key(entry.kind)

    def _report_fired(self, entry: ActiveSchedule, due: DueTicks, fired: FireResult) -> None:
        """Count and log what was fired."""
        kind = bounded_label("kind", entry.kind)
        counters = metrics()
        if len(due.to_fire) > fired.duplicate_count:
            counters.schedule_fired.labels(kind).inc(len(due.to_fire) - fired.duplicate_count)
            counters.schedule_late_seconds.observe(max(0.0, fired.late_s))
        if fired.duplicate_count:
            counters.schedule_skipped.labels(kind).inc(fired.duplicate_count)
            if self._log_throttle.allow(f"{entry.name} held") is not None:
                log.info(
                    "schedule.held",
                    name=entry.name,
                    ticks=fired.duplicate_count,
                    job_id=fired.job,
                    reason="this job holds the schedule's unique key: it has not finished, or it keeps the key for a "
                    "while after finishing",
                    did="enqueued no job",
                )
        if due.skipped:
            counters.schedule_skipped.labels(kind).inc(due.skipped)
            log.warning(
                "schedule.skipped",
                name=entry.name,
                ticks=due.skipped if due.is_count_exact else f"{due.skipped} or more",
                first=None if entry.next_at is None else entry.next_at.isoformat(),
                fired=len(due.to_fire),
                reason="these runs were missed: no supervisor was running, or the database was unavailable",
                remedy="to catch up on more missed runs, raise the schedule's option `missed`",
            )

    def _log_broken(self, entry: ActiveSchedule, problem: str, remedy: str = _DEFAULT_REMEDY) -> None:
        if self._log_throttle.allow(f"{entry.name} {problem}") is not None:
            log.error(
                "schedule.broken",
                name=entry.name,
                reason=problem,
                did="not running this schedule",
                remedy=remedy,
            )


def _warn_of_held_keys(entries: Sequence[CronEntry]) -> None:
    """Warn of the declared schedules whose `unique_for` can block their own runs."""
    for entry in entries:
        if entry.unique_key is not None:
            with suppress(InvalidSchedule):  # planning the schedule stores and logs the reason
                if holds_key_until_next_run(entry.cron, entry.tz, json.loads(entry.options)):
                    warn_of_held_key(entry.kind)


def _job_keys(entry: UnfilledSchedule) -> dict[str, Any]:
    """The keys for the jobs of *entry*. Raises InvalidJob, CannotDecrypt."""
    return fill_schedule_keys(entry.declared, (), encryption.unseal(entry.payload))


def _parts(entries: Sequence[ActiveSchedule]) -> Iterator[Sequence[ActiveSchedule]]:
    """Split *entries* into batches of one statement each.

    A schedule whose jobs have a unique key is fired separately, because its enqueue may wait for another transaction.
    """
    batch: list[ActiveSchedule] = []
    ticks = 0
    for entry in (entry for entry in entries if not entry.has_unique_key or entry.next_at is None):
        overdue_s = int((entry.now - (entry.next_at or entry.now)).total_seconds())
        max_ticks = min(entry.missed, 1 + overdue_s)  # at most one tick per second
        if len(batch) == _MAX_BATCH_SIZE or ticks + max_ticks > _MAX_TICKS:
            yield batch
            batch, ticks = [], 0
        batch.append(entry)
        ticks += max_ticks
    if batch:
        yield batch
    yield from ([entry] for entry in entries if entry.has_unique_key and entry.next_at is not None)


def _next_due(entry: ActiveSchedule) -> NextDue:
    """When *entry* is due next, or why that cannot be computed."""
    try:
        next_at = cached_timetable(entry.cron, entry.tz).after(entry.plan_from or entry.now)
    except InvalidSchedule as error:
        return NextDue(entry, None, f"{error.field}: {error.reason}")
    return NextDue(entry, next_at, "cron: is never due within fifty years" if next_at is None else None)


def _due_ticks(entry: ActiveSchedule) -> DueTicks | str:
    """Which ticks of *entry* are due, or why that cannot be computed."""
    assert entry.next_at is not None
    try:
        return cached_timetable(entry.cron, entry.tz).due(entry.next_at, entry.now, entry.missed)
    except InvalidSchedule as error:
        return f"{error.field}: {error.reason}"


async def gauges(link: AnyLink, settings: Settings) -> GaugeValues:
    """Read the gauges of the schedules. A supervisor that fires none does not report them as late."""
    counts = await link.call(lambda conn: schedules_sql.counts(conn, settings.schema_, late_s=_LATE_S))
    lateness: GaugeValues = {"schedule_overdue_seconds": {(): counts.overdue_s}, "schedules_late": {(): counts.late}}
    return {
        "schedules": {(state,): getattr(counts, state) for state in ("open", "paused", "broken", "retired")},
        **(lateness if settings.fire_schedules else {}),
    }
