"""Decides which jobs a claim takes while some kinds cannot start. What a kind waits for decides who may pass it:

    its jobs wait for                     what they keep
    the interpreter or a connection       all free slots, against less urgent jobs of their queue
    a process that is on its way          one slot for each call, against all later jobs of their queue
    a limit, memory, a slow lazy hook,    nothing
    or the end of failed starts

Other queues may use the kept slots as far as their weights allow (queue_turns.py). A job that keeps a slot is claimed
anyway if it is about to expire.

Always true: nothing here has an effect or reads a clock.

Elsewhere: reading the lanes (read_ahead.py); the room in extra workers (state/offered_room.py); pacing (pacing/).
"""

import math
from collections import Counter, defaultdict
from collections.abc import Sequence
from typing import NamedTuple

from supervisor.core.model.claims import DueJobs, Lane, Mark
from supervisor.service.worker.claiming.queue_turns import QueueTurns
from supervisor.service.worker.state.claim_plan import ClaimPlan, HeldKinds
from supervisor.service.worker.state.offered_room import RoomLeft


class SkippedKinds(NamedTuple):
    """The kinds that cannot start now: those that are *paced* in this worker, and those without *room* in another."""

    paced: HeldKinds | None
    room: RoomLeft

    def paced_in(self, lane: Lane) -> frozenset[str]:
        """The kinds whose jobs in *lane* wait for an interpreter or a connection."""
        is_held = self.paced is not None and lane.priority >= self.paced.urgent_below
        return self.room.paced | (self.paced.kinds if self.paced is not None and is_held else frozenset())

    def skipped_in(self, lane: Lane) -> frozenset[str]:
        """The kinds that a claim must leave in *lane*."""
        return self.room.full_kinds | self.paced_in(lane)

    @property
    def keep_slots(self) -> bool:
        """Whether the jobs of any skipped kind keep slots."""
        return self.paced is not None or self.room.full_kinds != self.room.kinds_expecting_no_room


class LaneFront(NamedTuple):
    """The first jobs of a *lane*: those that are *startable*, and those that are *startable_or_held*."""

    lane: Lane
    startable_or_held: DueJobs
    startable: DueJobs

    @property
    def needs_more_rows(self) -> bool:
        """Whether more rows must be read before it is known which job is next."""
        return any(jobs.hit_row_limit and not jobs.kinds for jobs in (self.startable_or_held, self.startable))


class Route(NamedTuple):
    """A claim of up to *limit* jobs from *lanes*, without the *skipped* kinds.

    Attributes:
        max_from_limited_queues: The most jobs from queues with a limit.
        has_all_lanes: Whether it has all lanes, so that a short claim shows that nothing else can start.
        overtaken_queues: The queues whose kept slots it uses.
        would_expire: Whether it takes held jobs because of a deadline.
    """

    lanes: dict[Lane, Mark]
    limit: int
    max_from_limited_queues: int
    skipped: frozenset[str]
    lookback_s: float = 0.0
    has_all_lanes: bool = False
    overtaken_queues: tuple[str, ...] = ()
    would_expire: bool = False


def choose_lane(fronts: Sequence[LaneFront], holds: SkippedKinds, plan: ClaimPlan, turns: QueueTurns) -> Route | None:
    """Choose the lane from which to claim, or None if no job may start. *fronts* are in the order of a claim."""
    queues: defaultdict[str, list[LaneFront]] = defaultdict(list)
    for front in fronts:
        if front.startable_or_held.kinds or front.needs_more_rows:
            queues[front.lane.queue].append(front)
    for lanes in queues.values():
        if count := _count_expiring(lanes, holds.room, plan.slots):
            return Route(
                {lanes[0].lane: lanes[0].startable_or_held.mark},
                count,
                count,
                holds.room.kinds_expecting_no_room,
                would_expire=True,
            )
    kept_slots = {queue: _kept_from_other_queues(lanes, holds) for queue, lanes in queues.items()}
    for queue, lanes in queues.items():
        if (startable := _first_startable(lanes, holds, plan.slots)) is None:
            continue
        front, count = startable
        passes = tuple(other for other, slots in kept_slots.items() if slots and other != queue)
        spare_slots = plan.slots - sum(kept_slots[other] for other in passes)
        if passes and spare_slots >= 1 and turns.has_weights:
            count, passes = int(min(count, spare_slots)), ()
        if count := turns.allowed_to_overtake(passes, queue, count):
            count = holds.room.count_that_fit(front.startable.kinds, count)
            return Route(
                {front.lane: front.startable.mark}, count, count, holds.skipped_in(front.lane), overtaken_queues=passes
            )
    return None


def _count_expiring(lanes: Sequence[LaneFront], room: RoomLeft, slots: int) -> int:
    """How many of a queue's jobs must be claimed now, so that none expires that could have had one of the *slots*."""
    jobs_by_kind, count = Counter[str](), 0
    for front in lanes:
        for kind, is_expiring in zip(front.startable_or_held.kinds, front.startable_or_held.expiring, strict=True):
            jobs_by_kind[kind] += 1
            calls = {kind: room.calls_for(kind, jobs) for kind, jobs in jobs_by_kind.items()}
            if sum(calls.values()) > slots or calls[kind] > room.expected.get(kind, slots):
                return count
            if is_expiring:
                count = jobs_by_kind.total()
    return count


def _kept_from_other_queues(lanes: Sequence[LaneFront], holds: SkippedKinds) -> float:
    first = lanes[0]
    if not first.startable.kinds and not holds.paced_in(first.lane).isdisjoint(first.startable_or_held.kinds):
        return math.inf
    return holds.room.slots_for(Counter(kind for front in lanes for kind in front.startable_or_held.kinds))


def _first_startable(lanes: Sequence[LaneFront], holds: SkippedKinds, slots: int) -> tuple[LaneFront, int] | None:
    """The first lane of a queue with jobs that may start, and their number."""
    awaiting_process = Counter[str]()
    for front in lanes:
        if front.needs_more_rows:
            return None
        skipped = holds.skipped_in(front.lane)
        paced = holds.paced_in(front.lane)
        count = 0
        overlap = sum(kind not in skipped for kind in front.startable_or_held.kinds)
        for kind in (*front.startable_or_held.kinds, *front.startable.kinds[overlap:]):
            if kind in skipped:
                awaiting_process[kind] += kind not in paced
                continue
            kept_slots = holds.room.slots_for(awaiting_process)
            if kept_slots and (count + kept_slots >= slots or front.startable.is_limited):
                # It might take the last permit.
                break
            count += 1
        if front.startable.kinds or not paced.isdisjoint(front.startable_or_held.kinds):
            return (front, min(count, len(front.startable.kinds))) if count else None
    return None
