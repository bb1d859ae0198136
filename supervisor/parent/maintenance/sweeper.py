"""Reaps expired leases, recovers jobs that claims have missed, and publishes lane marks.

Each tick first checks the leases (functions/040_session.sql). If no supervisor has checked them for half a lease, all
supervisors or the database must have been stalled, so every lease that expired in that time is extended by its full
length. The one supervisor that gets a transaction-level lock (the others do not wait for it) then continues:

    reap        close sessions whose leases were not renewed
    discover    find lanes that were never announced
    low water   find where the unclaimed rows of each lane begin
    sweep       repair the range from the low-water mark of ten seconds ago to the current one: late commits,
                rolled-back claims, jobs of closed sessions. A *full sweep* covers the rest of each lane. It takes
                2% of the time, starts at once after a reap, and reads the waiting jobs one batch per tick.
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
    there was no work for a while                    up to REST_S instead of one tick

An idle supervisor still reaps other supervisors' leases promptly, because each tick reads when the next one expires.

Elsewhere: the statements (db/queries/parent.py); what workers do with marks (worker/claiming/claim_order.py).
"""

import time
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime
from typing import Final

from supervisor.db.connections.link import in_transaction
from supervisor.db.connections.shared_links import Caller
from supervisor.db.queries import parent as parent_sql
from supervisor.db.queries.worker import Connection
from supervisor.db.schema.constants import PARKED_AT
from supervisor.errors import DatabaseUnavailable
from supervisor.metrics import OTHER, bounded_label, metrics
from supervisor.model.claims import Lane, Mark, epoch_us, mark_at
from supervisor.runtime.log import get_logger
from supervisor.settings import Settings

RECENT_S: Final = 10.0
REST_S: Final = 60.0
_LAPSED_S: Final = 0.05
_SWEEP_S: Final = 2.0
_LOOKBACK_S: Final = 1.0
_DUTY: Final = 50
_PUBLISH_MS: Final = 1.0
_LIMIT: Final = 1000
_PIECE: Final = 50_000
"""The maximum number of jobs above the lane marks that a tick reads, over all lanes."""
_LONGEST_FULL_GAP_S: Final = 60.0

log = get_logger("tender")


@dataclass(slots=True)
class TickReport:
    """What one tick did. `tended` is False if another supervisor had the lock."""

    tended: bool = False
    gone: list[int] = field(default_factory=list)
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
    rested: bool = False
    """Whether the supervisor was idle. Only then is `lapse_s` read."""
    lapse_s: float | None = None
    """Seconds until the next lease of another supervisor expires if it is not renewed. None if there is none."""

    @property
    def next_in_s(self) -> float:
        """When idle, the maximum time until the next tick; otherwise 0."""
        if not self.rested:
            return 0.0
        return REST_S if self.lapse_s is None else min(REST_S, max(0.0, self.lapse_s) + _LAPSED_S)

    @property
    def found(self) -> bool:
        """Whether the tick found anything to do."""
        return bool(self.reaped or self.moved or self.released or self.ended or self.suspects_due)


class Sweeper:
    """Runs the sweeps of the supervisor whose id is *parent*.

    Args:
        resting: Whether there has been no work for a while.
        foreign: Returns the kinds that its workers leave to other supervisors.
        living: Returns the sessions of its workers whose processes exist.
        gone: Returns supervisors that certainly have no process any more.
    """

    def __init__(
        self,
        link: Caller,
        settings: Settings,
        parent: int,
        *,
        resting: Callable[[], bool],
        foreign: Callable[[], Sequence[str]] = tuple,
        living: Callable[[], Sequence[int]] = tuple,
        gone: Callable[[], Sequence[int]] = tuple,
    ) -> None:
        self._link = link
        self._settings = settings
        self._parent = parent
        self._resting = resting
        self._foreign = foreign
        self._living = living
        self._gone = gone
        self._schema = settings.schema_
        self._past: dict[Lane, deque[tuple[float, Mark]]] = {}
        self._unswept: dict[Lane, Mark] = {}  # where the full sweep resumes
        self._piece = _PIECE
        self._full_took = 0.0
        self._next_discover = 0.0
        self._must_discover = False
        self._next_full = 0.0

    def discover_soon(self) -> None:
        """Look for new lanes in the next tick, even if the last search was slow."""
        self._must_discover = True

    async def tick(self) -> TickReport:
        """Run one tick. Raises DatabaseUnavailable or DatabaseError; the next tick then starts over."""
        try:
            looked_at = await self._link.call(lambda conn: parent_sql.look(conn, self._schema))
            report = await self._link.call(lambda conn: in_transaction(conn, lambda conn: self._tend(conn, looked_at)))
        except DatabaseUnavailable:
            # The rollback may have undone the repairs of a full sweep, so run the next one soon.
            self._next_full = min(self._next_full, time.monotonic() + RECENT_S)
            raise
        if report.reaped or report.ended:
            metrics().reaped.inc(report.crashed)
            for queue, outcome in report.ended:
                metrics().jobs.labels(bounded_label("queue", queue), OTHER, outcome).inc()
            log.warning(
                "lease.reaped",
                workers=report.reaped[:20],
                jobs_charged=report.crashed,
                jobs_suspect=report.suspects,
                jobs_dead=report.buried,
                reason="a supervisor on this machine has died, along with all of its workers"
                if report.gone
                else "the leases were not renewed in time: a supervisor or its machine was lost",
            )
        if report.moved or report.released:
            log.info("sweep.repaired", moved=report.moved, released=report.released)
        return report

    async def _tend(self, conn: Connection, looked_at: datetime | None) -> TickReport:
        schema, now = self._schema, time.monotonic()
        report = TickReport()
        if self._resting():
            report.rested = True
            report.lapse_s = await parent_sql.next_lapse(conn, schema, parent=self._parent)
        if not await parent_sql.try_tend(conn, schema):
            report.lanes = await parent_sql.lanes(conn, schema)
            return report
        report.tended = True
        report.gone = list(self._gone())
        if looked_at is not None or report.gone:
            reaped = await parent_sql.reap(conn, schema, at=looked_at, gone=report.gone, living=self._living())
            report.reaped = [name for _, name in reaped]
        if report.reaped:
            self._next_full, self._unswept = 0.0, {}
        if self._must_discover or now >= self._next_discover:
            self._must_discover = False
            await parent_sql.discover(conn, schema)
            self._next_discover = time.monotonic() + max(1.0, _DUTY * (time.monotonic() - now))
        report.lanes = await parent_sql.lanes(conn, schema)
        waters = await parent_sql.low_water(conn, schema, list(report.lanes.items()), lookback_s=_LOOKBACK_S)
        suspects = [(water.lane, water.mark) for water in waters if water.lane.suspects and water.due]
        if suspects and self._foreign():  # marks count jobs of all kinds; workers isolate only for kinds they can run
            own = await parent_sql.low_water(conn, schema, suspects, lookback_s=_LOOKBACK_S, foreign=self._foreign())
            report.suspects_due = any(water.due for water in own)
        else:
            report.suspects_due = bool(suspects)
        full = now >= self._next_full
        started = time.monotonic()
        if full:
            self._next_full = started + _LONGEST_FULL_GAP_S  # applies even if this sweep times out
            if not self._unswept:
                self._unswept, self._full_took = {water.lane: water.mark for water in waters}, 0.0
        piece, self._piece = self._piece, self._piece // 4  # stays smaller if a statement times out
        above, cuts = await self._next_piece(conn, piece)
        again = [*(found for water in waters for found in self._ranges(water, now, full)), *above]
        while again:
            limit = max(10, _LIMIT // len(again))
            swept = await parent_sql.sweep(
                conn,
                schema,
                again,
                base_s=self._settings.retry_base_s,
                cap_s=self._settings.retry_cap_s,
                limit=limit,
            )
            touched: dict[Lane, int] = {}
            for job in swept:
                touched[job.lane] = touched.get(job.lane, 0) + 1
                report.moved += job.what == "moved"
                report.released += job.what == "released"
                report.buried += job.status == "dead"
                if job.what in ("crashed", "suspect"):
                    charged = job.what == "crashed" or job.status == "dead"
                    report.crashed += charged
                    report.suspects += not charged
                    report.ended.append((job.lane.queue, job.what if job.status == "queued" else job.status))
            again = [item for item in again if touched.get(item.lane, 0) >= limit]
            crowds = {item.lane: item.lo for item in again if item.front is not None}
            if crowds:
                # So many jobs appeared behind the mark that moving each of them would take longer than to run them.
                found = await parent_sql.low_water(conn, schema, list(crowds.items()), lookback_s=_LOOKBACK_S)
                lowered = {water.lane: water.mark for water in found if water.mark < report.lanes[water.lane]}
                await parent_sql.publish_marks(conn, schema, lowered, lower=True)
                report.lanes |= lowered
                waters = [water for water in waters if water.lane not in crowds]
                again = [replace(item, front=None) for item in again]
            if again and time.monotonic() > started + _SWEEP_S:
                break
        self._piece = min(_PIECE, 2 * piece + 1) if above else piece
        if again:
            # Too much for one transaction: commit this part, and continue in the next tick.
            self._next_full = 0.0
        elif full or above:
            self._unswept = cuts
            self._full_took += time.monotonic() - started
            if not cuts:
                self._next_full = time.monotonic() + min(_LONGEST_FULL_GAP_S, max(1.0, _DUTY * self._full_took))
        report.lanes |= await self._publish(conn, waters, report.lanes)
        return report

    async def _publish(
        self, conn: Connection, waters: Sequence[parent_sql.LowWater], lanes: Mapping[Lane, Mark]
    ) -> dict[Lane, Mark]:
        """Publish and return the marks that are worth updating. *lanes* holds the currently published marks."""
        ages = bool(self._settings.ageing_s) and any(water.due for water in waters)
        clock = await parent_sql.now(conn, self._schema) if ages else 0.0
        marks = {}
        for water in waters:
            published = lanes[water.lane]
            # The new mark is lower only if the clock was set back, so that the published one lies in the future.
            if water.mark < published or (
                water.mark > published and (water.cost_ms > _PUBLISH_MS or self._tells_age(water, published, clock))
            ):
                marks[water.lane] = water.mark
        await parent_sql.publish_marks(conn, self._schema, marks)
        return marks

    async def _next_piece(self, conn: Connection, jobs: int) -> tuple[list[parent_sql.SweepRange], dict[Lane, Mark]]:
        """Return the ranges for the next *jobs* jobs of the full sweep, and the positions at which it resumes.

        Claims see every job above the mark, but a closed session may still hold some. A lane's last range ends where
        the parked jobs begin, because no worker can have claimed those.
        """
        if not (starts := self._unswept):
            return [], {}
        cuts = await parent_sql.lane_cuts(conn, self._schema, starts, most=max(1, jobs // len(starts)))
        end = Mark(PARKED_AT, 0)
        return [parent_sql.SweepRange(lane, lo, cuts.get(lane, end), None) for lane, lo in starts.items()], cuts

    def _tells_age(self, water: parent_sql.LowWater, published: Mark, clock: float) -> bool:
        """Whether to publish the mark so that workers see how old the lane's first job is (claiming/claim_order.py).

        It is published once the job has waited for the ageing time, and then whenever it has advanced by a tenth of
        that time. So a lane of recent jobs never looks old.
        """
        ageing_s, mark_s = self._settings.ageing_s, epoch_us(water.mark.at) / 1e6
        aged = water.due and mark_s <= clock - ageing_s
        return (
            bool(ageing_s) and (aged or published > Mark()) and mark_s >= epoch_us(published.at) / 1e6 + ageing_s / 10
        )

    def _ranges(self, water: parent_sql.LowWater, now: float, full: bool) -> list[parent_sql.SweepRange]:
        """Return what to sweep below the mark of one lane, and remember that for the next ticks.

        No job is ever moved ahead of the clock. If the clock was set back, older marks lie in the future, and a job
        that was moved up to one would wait until the clock has caught up.
        """
        mark = water.mark
        past = self._past.setdefault(water.lane, deque())
        lo = Mark() if full or not past else min(was for _, was in past)
        past.append((now, mark))
        while len(past) > 1 and past[1][0] < now - RECENT_S:
            past.popleft()
        return [parent_sql.SweepRange(water.lane, lo, mark, _just_after(mark))] if lo < mark else []


def _just_after(mark: Mark) -> str:
    """Return the time one microsecond after *mark*: the head of the lane, which every worker reads."""
    return mark_at(epoch_us(mark.at) + 1)
