"""Reaps expired leases, recovers jobs that claims have missed, and publishes lane marks.

Each tick first checks the leases (functions/040_session.sql). If no supervisor has checked them for half a lease, all
supervisors or the database must have been stalled, so every lease that expired in that time is extended by its full
length. The one supervisor that gets a transaction-level lock (the others do not wait for it) then continues:

    reap        close sessions whose leases were not renewed
    discover    find lanes that were never announced
    low water   find where the unclaimed rows of each lane begin
    sweep       repair the range from the low-water mark of ten seconds ago to the current one: late commits,
                rolled-back claims, jobs of closed sessions. A *full sweep* covers the rest of each lane. It takes
                2% of the time, starts at once after a reap, and skips jobs that nobody can hold (sweep_passes.py).
    publish     raise a lane's mark if reading from it costs more than a millisecond. Lower it if more jobs are
                behind it than one batch can move, such as after a long import.

Always true: only a lease that had already expired at the check is reaped, so suspending the machine between two steps
costs no worker its lease. A supervisor never reaps its own living workers. A published mark is always a previously
computed low-water mark. Each tick is one transaction, so losing the lock, the connection or the process midway is
harmless. The transaction has a single timeout, so it never sends one statement per lane.

The maximum delay of a job that no notification announced, once it is its lane's turn:

    stamped less than 250 ms before its commit       250 ms
    otherwise                                        two ticks, and until workers read the lane from its mark
                                                     again: 3 s at the default tick
    below the published mark                         the period of the full sweep in addition
    every worker is idle                             the poll's period in addition, since a sweep wakes no worker
    there was no work for a while                    up to MAX_IDLE_S instead of one tick

An idle supervisor still reaps other supervisors' leases promptly, because each tick reads when the next one expires.

Elsewhere: the statements (db/queries/parent.py); what workers do with marks (worker/claiming/claim_order.py).
"""

import time
from collections import Counter, deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime
from typing import Final

from supervisor.core.db.connections.link import in_transaction
from supervisor.core.db.connections.shared_links import AnyLink
from supervisor.core.db.queries import parent as parent_sql
from supervisor.core.db.queries.worker import Connection
from supervisor.core.metrics import OTHER_LABEL, bounded_label, metrics
from supervisor.core.model.claims import Lane, Mark, epoch_us, mark_at
from supervisor.core.runtime.log import get_logger
from supervisor.core.settings import Settings
from supervisor.errors import DatabaseUnavailable
from supervisor.service.parent.maintenance.sweep_passes import SweepPasses

RECENT_S: Final = 10.0
MAX_IDLE_S: Final = 60.0  # the longest interval between the ticks of an idle supervisor
_EXPIRY_MARGIN_S: Final = 0.05
_MAX_SWEEP_S: Final = 2.0
_LOOKBACK_S: Final = 1.0
_PAUSE_PER_SCAN_TIME: Final = 50
_PUBLISH_MS: Final = 1.0
_MAX_REPAIRS: Final = 1000
_LONGEST_FULL_GAP_S: Final = 60.0

log = get_logger("tender")


@dataclass(slots=True)
class TickReport:
    """What one tick did. `had_sweep_lock` is False if another supervisor had the lock."""

    had_sweep_lock: bool = False
    dead_supervisors: list[int] = field(default_factory=list)
    """Supervisors whose sessions were closed because none of their processes exists."""
    reaped: list[str] = field(default_factory=list)
    moved: int = 0
    released: int = 0
    crashed: int = 0
    buried: int = 0
    ended: list[tuple[str, str]] = field(default_factory=list)
    """The queue and outcome of each job of a lost worker: crashed, suspect, or its last status."""
    suspects: int = 0
    """How many jobs of lost workers are not charged and run alone next."""
    suspects_due: bool = False
    lanes: dict[Lane, Mark] = field(default_factory=dict)
    was_idle: bool = False
    """Whether the supervisor was idle. Only then is `next_expiry_s` read."""
    next_expiry_s: float | None = None
    """Seconds until the next lease of another supervisor expires if it is not renewed. None if there is none."""

    @property
    def next_in_s(self) -> float:
        """When idle, the maximum time until the next tick; otherwise 0."""
        if not self.was_idle:
            return 0.0
        return (
            MAX_IDLE_S
            if self.next_expiry_s is None
            else min(MAX_IDLE_S, max(0.0, self.next_expiry_s) + _EXPIRY_MARGIN_S)
        )

    @property
    def found_work(self) -> bool:
        """Whether the tick found anything to do."""
        return bool(self.reaped or self.moved or self.released or self.ended or self.suspects_due)


class Sweeper:
    """Runs the sweeps of the supervisor whose id is *parent*.

    Args:
        is_idle: Whether there has been no work for a while.
        foreign: Returns the kinds that its workers leave to other supervisors.
        living: Returns the sessions of its workers whose processes exist.
        gone: Returns supervisors that certainly have no process any more.
    """

    def __init__(
        self,
        link: AnyLink,
        settings: Settings,
        parent: int,
        *,
        is_idle: Callable[[], bool],
        foreign: Callable[[], Sequence[str]] = tuple,
        living: Callable[[], Sequence[int]] = tuple,
        gone: Callable[[], Sequence[int]] = tuple,
    ) -> None:
        self._link = link
        self._settings = settings
        self._parent_id = parent
        self._is_idle = is_idle
        self._foreign_kinds = foreign
        self._live_sessions = living
        self._dead_supervisors = gone
        self._schema = settings.schema_
        self._recent_marks: dict[Lane, deque[tuple[float, Mark]]] = {}
        self._passes = SweepPasses(self._schema)
        self._full_sweep_s = 0.0
        self._next_discover = 0.0  # when to search for new lanes (monotonic)
        self._must_discover = False
        self._next_full = 0.0  # when the next full sweep is due (monotonic)

    def discover_lanes_soon(self) -> None:
        """Look for new lanes in the next tick, even if the last search was slow."""
        self._must_discover = True

    async def tick(self) -> TickReport:
        """Run one tick. Raises DatabaseUnavailable or DatabaseError; the next tick then starts over."""
        try:
            checked_at = await self._link.call(lambda conn: parent_sql.begin_lease_check(conn, self._schema))
            report = await self._link.call(
                lambda conn: in_transaction(conn, lambda conn: self._reap_and_sweep(conn, checked_at))
            )
        except DatabaseUnavailable:
            # The rollback may have undone the repairs of a full sweep, so run the next one soon.
            self._next_full = min(self._next_full, time.monotonic() + RECENT_S)
            raise
        if report.reaped or report.ended:
            metrics().reaped.inc(report.crashed)
            for queue, outcome in report.ended:
                metrics().jobs.labels(bounded_label("queue", queue), OTHER_LABEL, outcome).inc()
            log.warning(
                "lease.reaped",
                workers=report.reaped[:20],
                jobs_charged=report.crashed,
                jobs_suspect=report.suspects,
                jobs_dead=report.buried,
                reason="a supervisor on this machine has died, along with all of its workers"
                if report.dead_supervisors
                else "the leases were not renewed in time: a supervisor or its machine was lost",
            )
        if report.moved or report.released:
            log.info("sweep.repaired", moved=report.moved, released=report.released)
        return report

    async def _reap_and_sweep(self, conn: Connection, checked_at: datetime | None) -> TickReport:
        schema, now = self._schema, time.monotonic()
        report = TickReport()
        if self._is_idle():
            report.was_idle = True
            report.next_expiry_s = await parent_sql.next_lease_expiry_s(conn, schema, parent=self._parent_id)
        if not await parent_sql.try_lock_sweep(conn, schema):
            report.lanes = await parent_sql.lanes(conn, schema)
            return report
        report.had_sweep_lock = True
        report.dead_supervisors = list(self._dead_supervisors())
        if checked_at is not None or report.dead_supervisors:
            reaped = await parent_sql.reap(
                conn, schema, at=checked_at, gone=report.dead_supervisors, living=self._live_sessions()
            )
            report.reaped = [name for _, name in reaped]
        if report.reaped:
            self._next_full = 0.0
            self._passes.start_over()
        if self._must_discover or now >= self._next_discover:
            self._must_discover = False
            await parent_sql.discover_lanes(conn, schema)
            self._next_discover = time.monotonic() + max(1.0, _PAUSE_PER_SCAN_TIME * (time.monotonic() - now))
        report.lanes = await parent_sql.lanes(conn, schema)
        low_waters = await parent_sql.low_water(conn, schema, list(report.lanes.items()), lookback_s=_LOOKBACK_S)
        suspects = [
            (low_water.lane, low_water.mark)
            for low_water in low_waters
            if low_water.lane.is_suspect_lane and low_water.due
        ]
        # Marks count jobs of all kinds; workers isolate only for kinds they can run.
        if suspects and self._foreign_kinds():
            own_low_waters = await parent_sql.low_water(
                conn, schema, suspects, lookback_s=_LOOKBACK_S, foreign=self._foreign_kinds()
            )
            report.suspects_due = any(low_water.due for low_water in own_low_waters)
        else:
            report.suspects_due = bool(suspects)
        is_full_sweep = now >= self._next_full
        started_at = time.monotonic()
        if is_full_sweep:
            self._next_full = started_at + _LONGEST_FULL_GAP_S  # applies even if this sweep times out
            if not self._passes.is_under_way:
                self._full_sweep_s = 0.0
                await self._passes.begin(conn, {low_water.lane: low_water.mark for low_water in low_waters})
        has_batch = self._passes.is_under_way
        ranges_above = await self._passes.read_batch(conn) if has_batch else []
        ranges = [
            *(
                lane_range
                for low_water in low_waters
                for lane_range in self._ranges_below_mark(low_water, now, is_full_sweep)
            ),
            *ranges_above,
        ]
        while ranges:
            limit = max(10, _MAX_REPAIRS // len(ranges))
            swept = await parent_sql.sweep(
                conn,
                schema,
                ranges,
                base_s=self._settings.retry_base_s,
                cap_s=self._settings.retry_cap_s,
                limit=limit,
            )
            repairs_by_lane = Counter(job.lane for job in swept)
            for job in swept:
                report.moved += job.action == "moved"
                report.released += job.action == "released"
                report.buried += job.status == "dead"
                if job.action in ("crashed", "suspect"):
                    charged = job.action == "crashed" or job.status == "dead"
                    report.crashed += charged
                    report.suspects += not charged
                    report.ended.append((job.lane.queue, job.action if job.status == "queued" else job.status))
            ranges = [lane_range for lane_range in ranges if repairs_by_lane[lane_range.lane] >= limit]
            # Only a range below a mark has a `front`: the time to which its unclaimed jobs are moved.
            crowded_lanes = {lane_range.lane: lane_range.lo for lane_range in ranges if lane_range.front is not None}
            if crowded_lanes:
                # So many jobs appeared behind the mark that moving each of them would take longer than to run them.
                rescanned = await parent_sql.low_water(
                    conn, schema, list(crowded_lanes.items()), lookback_s=_LOOKBACK_S
                )
                lowered = {
                    low_water.lane: low_water.mark
                    for low_water in rescanned
                    if low_water.mark < report.lanes[low_water.lane]
                }
                await parent_sql.publish_marks(conn, schema, lowered, lower=True)
                report.lanes |= lowered
                low_waters = [low_water for low_water in low_waters if low_water.lane not in crowded_lanes]
                ranges = [replace(lane_range, front=None) for lane_range in ranges]
            if ranges and time.monotonic() > started_at + _MAX_SWEEP_S:
                break
        if has_batch:
            self._passes.finish_batch(is_swept=not ranges)
        if ranges:
            # Too much for one transaction: commit this part, and continue in the next tick.
            self._next_full = 0.0
        elif is_full_sweep or has_batch:
            self._full_sweep_s += time.monotonic() - started_at
            if not self._passes.is_under_way:
                self._next_full = time.monotonic() + min(
                    _LONGEST_FULL_GAP_S, max(1.0, _PAUSE_PER_SCAN_TIME * self._full_sweep_s)
                )
        report.lanes |= await self._publish(conn, low_waters, report.lanes)
        return report

    async def _publish(
        self, conn: Connection, low_waters: Sequence[parent_sql.LowWater], lanes: Mapping[Lane, Mark]
    ) -> dict[Lane, Mark]:
        """Publish and return the marks that are worth updating. *lanes* holds the currently published marks."""
        uses_ageing = bool(self._settings.ageing_s) and any(low_water.due for low_water in low_waters)
        database_now = await parent_sql.now(conn, self._schema) if uses_ageing else 0.0
        marks = {}
        for low_water in low_waters:
            published = lanes[low_water.lane]
            # The new mark is lower only if the clock was set back, so that the published one lies in the future.
            if low_water.mark < published or (
                low_water.mark > published
                and (low_water.cost_ms > _PUBLISH_MS or self._is_needed_for_ageing(low_water, published, database_now))
            ):
                marks[low_water.lane] = low_water.mark
        await parent_sql.publish_marks(conn, self._schema, marks)
        return marks

    def _is_needed_for_ageing(self, low_water: parent_sql.LowWater, published: Mark, database_now: float) -> bool:
        """Whether to publish the mark so that workers see how old the lane's first job is (claiming/claim_order.py).

        It is published once the job has waited for the ageing time, and then whenever it has advanced by a tenth of
        that time. So a lane of recent jobs never looks old.
        """
        ageing_s, mark_s = self._settings.ageing_s, epoch_us(low_water.mark.at) / 1e6
        aged = low_water.due and mark_s <= database_now - ageing_s
        return (
            bool(ageing_s) and (aged or published > Mark()) and mark_s >= epoch_us(published.at) / 1e6 + ageing_s / 10
        )

    def _ranges_below_mark(
        self, low_water: parent_sql.LowWater, now: float, is_full_sweep: bool
    ) -> list[parent_sql.SweepRange]:
        """Return what to sweep below the mark of one lane, and remember that for the next ticks.

        No job is ever moved ahead of the clock. If the clock was set back, older marks lie in the future, and a job
        that was moved up to one would wait until the clock has caught up.
        """
        mark = low_water.mark
        recent_marks = self._recent_marks.setdefault(low_water.lane, deque())
        start = Mark() if is_full_sweep or not recent_marks else min(old_mark for _, old_mark in recent_marks)
        recent_marks.append((now, mark))
        while len(recent_marks) > 1 and recent_marks[1][0] < now - RECENT_S:
            recent_marks.popleft()
        return [parent_sql.SweepRange(low_water.lane, start, mark, _just_after(mark))] if start < mark else []


def _just_after(mark: Mark) -> str:
    """Return the time one microsecond after *mark*: the head of the lane, which every worker reads."""
    return mark_at(epoch_us(mark.at) + 1)
