"""Reads the front of each lane before a claim, while some kinds cannot start or have little room.

    read_ahead() --no held job keeps a slot--> claim from all lanes, up to the first job without room
                 '--otherwise--> claim from one lane (claim_route.py), or wait

Each kind has a cursor in each lane, so a backlog that cannot start is read only once. A job can still appear before a
cursor, for example after a late commit. Its notification then moves the cursors back. In case there is none, the last
rows are read again each second, and all rows after a time that is proportional to their number.

The read takes a round trip. While no job for an extra worker is about, it precedes only the first twenty claims of each
second. So a busy worker may take too many jobs from a sudden burst, and then releases them.

Always true: a claim that skips kinds does not move the lane marks, so ordinary claims still find every job.

Elsewhere: when to claim (claim_loop.py); the statement (functions/054_read_ahead.sql).
"""

import math
import time
from collections import defaultdict
from collections.abc import Mapping, Set
from typing import Final

from supervisor.core.db.connections.link import Link
from supervisor.core.db.queries import worker as worker_sql
from supervisor.core.model.batch import MAX_BATCH
from supervisor.core.model.claims import Lane, Mark, Scan
from supervisor.service.wire.hand_over_messages import Offer
from supervisor.service.worker.claiming.claim_order import LOOKBACK_S, LaneMarks
from supervisor.service.worker.claiming.claim_route import LaneFront, Route, SkippedKinds, choose_lane
from supervisor.service.worker.state.claim_plan import ClaimPlan, HeldKinds
from supervisor.service.worker.state.offered_room import OfferedRoom, RoomLeft

_ROWS: Final = 5000  # of one scan
_REREAD_AFTER_S: Final = 5.0  # for every _ROWS that were passed
_REWIND_ROWS: Final = 500
_REWIND_EVERY_S: Final = 1.0
_CURSORS_FRESH_S: Final = 0.05  # for this long, a claim from the cursors has few rows to skip
_EXPIRES_SOON_S: Final = 5.0  # next to computing jobs, a read and a claim can take seconds


class KindCursors:
    """For each kind, the position in one lane before which it has no unclaimed job."""

    def __init__(self) -> None:
        self._cursors: dict[str | None, Mark] = {None: Mark()}  # None stands for all kinds that were never skipped

    def start(self, skipped: Set[str]) -> Mark:
        """Where to begin a scan for all kinds except the *skipped* ones."""
        return min(mark for kind, mark in self._cursors.items() if kind not in skipped)

    def advance(self, skipped: Set[str], reached: Mark) -> None:
        """Note that such a scan has found nothing before *reached*. After a rewind, that may be before its start."""
        cursors, start = self._cursors, self.start(skipped)
        cursors.update(dict.fromkeys(skipped - cursors.keys(), cursors[None]))
        for kind in cursors.keys() - skipped:
            cursors[kind] = reached if cursors[kind] == start else max(cursors[kind], reached)

    def move_back(self, mark: Mark) -> None:
        """Note that jobs of any kind may have appeared from *mark* on."""
        self._cursors = {kind: min(cursor, mark) for kind, cursor in self._cursors.items()}


class ReadAhead:
    """The reads of one worker. If it *keeps_order*, it is the supervisor's only slot."""

    def __init__(self, link: Link, schema: str, marks: LaneMarks, *, keeps_order: bool = False) -> None:
        self._link = link
        self._schema = schema
        self._marks = marks
        self._keeps_order = keeps_order
        self._cursors: defaultdict[Lane, KindCursors] = defaultdict(KindCursors)
        self._moved_back: dict[Lane, Mark] = {}  # during the current read
        self._reread_at = 0.0
        self._rewound_at: dict[frozenset[str], float] = {}  # by the skipped kinds
        self._read_at: dict[frozenset[str], float] = {}
        self._unclaimable_lanes: set[Lane] = set()
        self.last_empty_read: tuple[HeldKinds | None, float] | None = None
        """If the last read found nothing to claim: what was paced, and up to how many free slots that stays true."""
        self._kinds_without_room: frozenset[str] = frozenset()  # in extra workers, at the last claim
        marks.on_move_back = self._move_back

    def note_new_jobs(self) -> None:
        """Note that there may be new jobs."""
        self.last_empty_read = None
        self._unclaimable_lanes = set()

    def note_offer(self, offer: Offer) -> bool:
        """Note a new *offer*. Return whether it may let jobs start that the last claim had to leave."""
        has_room = any(offer.room.get(kind, 1) or offer.coming.get(kind) for kind in self._kinds_without_room)
        if not offer.room:
            self._kinds_without_room = frozenset()
        return has_room or self.last_empty_read is not None

    def is_due(self, plan: ClaimPlan) -> bool:
        """Whether `route` may find jobs for *plan*."""
        return (
            self.last_empty_read is None or plan.held != self.last_empty_read[0] or plan.slots > self.last_empty_read[1]
        )

    def found_nothing(self, lane: Lane) -> None:
        """Leave out the jobs of *lane* until `note_new_jobs`, because its queue is at a limit, or others took them."""
        self._unclaimable_lanes.add(lane)

    async def route(self, plan: ClaimPlan, offered: OfferedRoom, room: RoomLeft) -> Route | None:
        """Find out what *plan* may claim. If that is nothing, `is_due` says whether to ask again."""
        holds, turns = SkippedKinds(plan.held, room), self._marks.turns
        self._kinds_without_room = room.full_kinds
        # Set before the read, because a wake-up that clears it may arrive before the reply.
        self.last_empty_read = plan.held, (plan.slots if room.expected else math.inf)
        if self._keeps_order and room.full_kinds and not plan.slots:  # the running job may be about to make room
            return None
        order, marks, lookback_s = self._marks.plan()
        lanes = dict(zip(order, marks, strict=True))
        limits = plan.limit, plan.max_from_limited_queues
        is_stale = (
            bool(room.full_kinds)
            and time.monotonic() - self._read_at.get(room.full_kinds, -math.inf) > _CURSORS_FRESH_S
        )
        if holds.keep_slots or is_stale or offered.may_exceed(room, plan.limit):
            fronts = await self._read(lanes, holds, plan, every_lane=holds.keep_slots or turns.has_weights)
            startable = [front.startable for front in fronts]
            has_extra_jobs = offered.note_read(startable)
            if (
                holds.keep_slots
                or (turns.has_weights and has_extra_jobs)
                or any(jobs.hit_row_limit for jobs in startable)
            ):
                return self._choose(fronts, holds, plan)
            self._read_at[room.full_kinds] = time.monotonic()
            limits = room.limits(startable, plan.limit)
        self.last_empty_read = None
        if room.full_kinds:
            lanes = {lane: max(mark, self._cursors[lane].start(room.full_kinds)) for lane, mark in lanes.items()}
        return Route(lanes, *limits, room.full_kinds, lookback_s, has_all_lanes=True)

    def _choose(self, fronts: list[LaneFront], holds: SkippedKinds, plan: ClaimPlan) -> Route | None:
        blocked = {
            front.lane.queue
            for front in fronts
            if front.lane in self._unclaimable_lanes and front.startable_or_held.kinds
        }
        fronts = [front for front in fronts if front.lane.queue not in blocked]
        route = choose_lane(fronts, holds, plan, self._marks.turns)
        if route is None:
            self._marks.cancel_plan()
        if route is not None or any(front.needs_more_rows for front in fronts):
            self.last_empty_read = None
        return route

    async def _read(
        self, lanes: Mapping[Lane, Mark], holds: SkippedKinds, plan: ClaimPlan, *, every_lane: bool
    ) -> list[LaneFront]:
        rewind = self._rewind(holds.room.full_kinds.union(holds.paced.kinds if holds.paced else ()))
        passed_kinds = holds.room.kinds_expecting_no_room
        foreign = self._marks.foreign
        in_rank_limit = (
            max(plan.limit, min(MAX_BATCH, plan.slots * holds.room.largest_batch)) if every_lane else plan.limit
        )
        scans: dict[tuple[Lane, frozenset[str]], Scan] = {}
        for lane, mark in lanes.items():
            for skipped, max_jobs in ((holds.skipped_in(lane), plan.limit), (passed_kinds, in_rank_limit)):
                cursor = max(mark, self._cursors[lane].start(skipped))
                scans[lane, skipped] = Scan(lane, mark, cursor, skipped.union(foreign), max_jobs)
        self._moved_back.clear()
        replies = await self._link.call(
            lambda conn: worker_sql.read_ahead(
                conn,
                self._schema,
                list(scans.values()),
                most_rows=_ROWS,
                lookback_s=LOOKBACK_S,
                rewind=rewind,
                enough=None if every_lane else plan.limit,
                soon_s=_EXPIRES_SOON_S,
            )
        )
        due_jobs = dict(zip(scans, replies, strict=False))
        for (lane, skipped), jobs in due_jobs.items():
            if jobs.hit_row_limit and jobs.mark > scans[lane, skipped].cursor and not jobs.kinds:
                self._reread_at += _REREAD_AFTER_S
            self._cursors[lane].advance(skipped, jobs.mark)
        for lane, mark in self._moved_back.items():
            self._cursors[lane].move_back(mark)
        read_lanes = [lane for lane in lanes if (lane, passed_kinds) in due_jobs]
        return [
            LaneFront(lane, due_jobs[lane, passed_kinds], due_jobs[lane, holds.skipped_in(lane)]) for lane in read_lanes
        ]

    def _rewind(self, skipped: frozenset[str]) -> int:
        """Forget the cursors if it is time to, and return how many rows before them the next read begins."""
        now = time.monotonic()
        if now >= self._reread_at:
            self._cursors.clear()
            self._reread_at = now + _REREAD_AFTER_S
            self._rewound_at = {}
            self._read_at = {}
        if now - self._rewound_at.setdefault(skipped, now) < _REWIND_EVERY_S:
            return 0
        self._rewound_at[skipped] = now
        return _REWIND_ROWS

    def _move_back(self, lane: Lane, mark: Mark) -> None:
        if lane in self._cursors:
            self._cursors[lane].move_back(mark)
            self._moved_back[lane] = min(mark, self._moved_back.get(lane, mark))
        self._read_at.clear()
