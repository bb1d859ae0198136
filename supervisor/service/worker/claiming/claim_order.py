"""Chooses the order in which a worker reads its lanes, and tracks the mark from which it reads each lane.

Without marks, a claim would scan each lane from the start of the index, past the dead entries of recent jobs and all
those that an old snapshot keeps from being vacuumed. After a claim, the mark is

    the last job that it claimed             if the claim was full
    250 ms before the claim (the look-back)  if it read the lane to its end
    the lowest row that it saw unclaimed     otherwise

In a backlog, the next claim skips the jobs that other workers have claimed since (functions/053_shared_cursor.sql).

A job can still appear below a mark. This is how it is found:

    its run_at precedes its commit           After a short claim, and at least every 100 ms, a claim looks back 250 ms.
    its transaction was long, or it was      Its notification moves the mark back to its run_at.
    released
    another claim had locked it, and failed  Once a second some worker starts again from the published mark. Sweeps
    any other reason                         move jobs that are below the published mark up to it, or lower the mark
                                             if there are many.

Claims skip jobs of foreign kinds, which only other supervisors run. This worker's marks move past those jobs, and so do
the published marks from its parent (parent/dispatch/own_marks.py). If a kind stops being foreign, or a published mark
moves back, the worker rereads from the published mark.

Queues are read in weighted random order, and the lanes of a queue by ascending priority number. To prevent starvation,
every tenth claim starts with the lanes whose marks are older than the ageing time, oldest first. This needs no extra
query, because a mark is as old as the first job waiting behind it.

Always true: the last claim left no job below a mark that was both unclaimed and unlocked.

Elsewhere: publishing and sweeping (service/parent/maintenance/sweeper.py); the statement (functions/050_work.sql).
"""

import random
import time
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from supervisor.core.model.claims import Lane, Mark, ServedQueues, UnfinishedLane, WorkAnswer, mark_at
from supervisor.core.runtime.clock import jitter
from supervisor.service.worker.claiming.queue_turns import QueueTurns

LOOKBACK_S: Final = 0.25
_LOOK_BACK_EVERY_S: Final = 0.1
_RESTART_EVERY_S: Final = 1.0
_MAX_WORKERS_AT_FULL_RATE: Final = 4  # up to this many workers each restart once a second; more workers share that rate
AGEING_EVERY: Final = 10


class LaneMarks:
    """The lanes and marks of one worker.

    Args:
        weights: The weight of each queue, with "*" for all unlisted queues. A queue with twice the weight is read
            first twice as often.
        excluded: The queues that "*" does not match.
        workers: The supervisor's number of workers. A restart rescans everything that they have claimed meanwhile.
        ageing_s: In every tenth claim, jobs that have waited longer than this go first. 0 disables ageing.
    """

    def __init__(
        self,
        weights: dict[str, int],
        rng: random.Random | None = None,
        *,
        ageing_s: float = 0.0,
        workers: int = 1,
        excluded: Sequence[str] = (),
    ) -> None:
        self._served = ServedQueues(weights, excluded)
        self.turns = QueueTurns(weights)
        self._ageing_s = ageing_s
        self._plan_count = 0
        self._clock_offset_s: float | None = None  # database time minus monotonic time, from the last reply
        self._rng = rng or random.Random()
        self._published: dict[Lane, Mark] = {}
        self._marks: dict[Lane, Mark] = {}
        self._by_queue: dict[str, list[Lane]] = {}
        self._suspects: set[Lane] = set()
        self._set_back_lanes: set[Lane] = set()  # lanes that were set back after their mark was last published
        # Lanes that were set back during a claim. Its reply must not move their marks forward again.
        self._set_back_since_plan: dict[Lane, Mark] = {}
        self._backlogs: dict[Lane, tuple[Mark, float]] = {}  # mark and time of the last claim that left jobs there
        self._last_claim_was_short = True
        self._looked_back_at = 0.0
        self._restart_at = 0.0
        # Randomized, so that workers that started together do not all restart at the same moment.
        self._restart_spread_s = 2 * _RESTART_EVERY_S * max(0.0, workers / _MAX_WORKERS_AT_FULL_RATE - 1)
        self.foreign: tuple[str, ...] = ()
        """The kinds that are left to other supervisors."""
        self.on_move_back: Callable[[Lane, Mark], None] = lambda *_: None
        """Called when jobs may have appeared in a lane, from a mark on."""

    def serves(self, queue: str) -> bool:
        """Whether this worker takes jobs of *queue*."""
        return self._served.include(queue)

    def publish(self, lanes: Iterable[tuple[Lane, Mark]], removed: Iterable[Lane] = ()) -> None:
        """Apply the published marks of *lanes*, which may include new lanes, and forget the lanes in *removed*."""
        for lane in removed:
            if self._published.pop(lane, None) is None:
                continue
            self._marks.pop(lane, None)
            self._backlogs.pop(lane, None)
            self._set_back_lanes.discard(lane)
            if lane.is_suspect_lane:
                self._suspects.discard(lane)
            else:
                self._by_queue[lane.queue].remove(lane)
                if not self._by_queue[lane.queue]:
                    del self._by_queue[lane.queue]
        for lane, mark in lanes:
            if not self.serves(lane.queue):
                continue
            if lane.is_suspect_lane:
                self._suspects.add(lane)
            elif lane not in self._published:
                siblings = self._by_queue.setdefault(lane.queue, [])
                siblings.append(lane)
                siblings.sort(key=lambda sibling: sibling.priority)
            # In a rarely read lane the published mark is ahead. Use it, unless the lane was set back meanwhile.
            if lane not in self._marks or (mark > self._marks[lane] and lane not in self._set_back_lanes):
                self._marks[lane] = mark
            self._set_back_lanes.discard(lane)
            previous_mark = self._published.get(lane, mark)
            self._published[lane] = mark
            if mark < previous_mark:
                self._move_back(lane, mark)

    def set_back(self, lane: Lane, at: str) -> None:
        """Make the next claim read *lane* from *at*. An unknown lane is added."""
        mark = Mark(at, 0)
        if lane not in self._published:
            self.publish([(lane, mark)])
        if lane in self._marks:
            self._move_back(lane, mark)

    def _move_back(self, lane: Lane, mark: Mark) -> None:
        self.on_move_back(lane, mark)
        self._set_back_lanes.add(lane)
        self._set_back_since_plan[lane] = min(mark, self._set_back_since_plan.get(lane, mark))
        self._marks[lane] = min(mark, self._marks[lane])

    def set_all_marks_back(self, at: str) -> None:
        """Make the next claim read every lane from *at*."""
        for lane in list(self._published):
            self.set_back(lane, at)

    def restart(self) -> None:
        """Make the next claim read every lane from its published mark."""
        self._restart_at = 0.0

    def set_foreign_kinds(self, kinds: tuple[str, ...]) -> None:
        """Set the foreign kinds, which claims skip.

        If a kind is no longer foreign, its jobs may be below the marks, so the marks move back.
        """
        if not set(self.foreign).issubset(kinds):
            for lane, mark in self._published.items():
                self._move_back(lane, mark)
        self.foreign = kinds

    def plan(self) -> tuple[list[Lane], list[Mark], float]:
        """Return the lanes for the next claim in reading order, their marks, and the look-back in seconds."""
        now = time.monotonic()
        self._set_back_since_plan.clear()
        if now >= self._restart_at:
            for lane, mark in self._published.items():
                if mark < self._marks[lane]:
                    self._marks[lane] = mark
            self._restart_at = now + _RESTART_EVERY_S + jitter.uniform(0, self._restart_spread_s)
        lookback = 0.0
        if self._last_claim_was_short or now - self._looked_back_at >= _LOOK_BACK_EVERY_S:
            lookback = LOOKBACK_S
            self._looked_back_at = now
        lanes = [lane for queue in self._queue_order() for lane in self._by_queue[queue]]
        self._plan_count += 1
        if self._ageing_s and self._plan_count % AGEING_EVERY == 0:
            lanes = self._oldest_first(lanes, now)
        return lanes, [self._marks[lane] for lane in lanes], lookback

    def cancel_plan(self) -> None:
        """Note that the last `plan` has led to no claim, so that it does not use up the turn of aged jobs."""
        self._plan_count -= 1

    def backlog(self, lanes: Sequence[Lane]) -> UnfinishedLane | None:
        """The first of *lanes* in which the last claim left jobs, unless its mark has moved back since."""
        if self._backlogs and not self.foreign:
            for position, lane in enumerate(lanes):
                if (last_claim := self._backlogs.get(lane)) is not None:
                    mark, claimed_at = last_claim
                    return UnfinishedLane(position, claimed_at) if self._marks[lane] >= mark else None
        return None

    def current(self) -> tuple[list[Lane], list[Mark]]:
        """All lanes except those of suspects, with their marks."""
        lanes = [lane for queue in self._by_queue.values() for lane in queue]
        return lanes, [self._marks[lane] for lane in lanes]

    def plan_suspects(self) -> tuple[list[Lane], list[Mark], float]:
        """Like `plan`, for suspects. They are rare, so the published marks are good enough.

        Any known lane may have suspects, even before the parent has discovered their lane.
        """
        possible_lanes = {lane.suspect_lane for lanes in self._by_queue.values() for lane in lanes}
        lanes = sorted(self._suspects | possible_lanes, key=lambda lane: lane.priority)
        return lanes, [self._published.get(lane, Mark()) for lane in lanes], LOOKBACK_S

    def _oldest_first(self, lanes: list[Lane], now: float) -> list[Lane]:
        """Reorder *lanes* so that those whose first job is older than the ageing time come first."""
        if self._clock_offset_s is None:
            return lanes
        cutoff = Mark(mark_at(int((now + self._clock_offset_s - self._ageing_s) * 1e6)), 0)
        # A new lane has no real mark yet, for a second at most.
        aged = sorted((lane for lane in lanes if Mark() < self._marks[lane] < cutoff), key=self._marks.__getitem__)
        aged_set = set(aged)
        return aged + [lane for lane in lanes if lane not in aged_set] if aged else lanes

    def _queue_order(self) -> Sequence[str]:
        queues = list(self._by_queue)
        if len(queues) < 2:
            return queues
        if not self.turns.has_weights:
            return sorted(queues, key=lambda _: self._rng.random(), reverse=True)
        # Efraimidis and Spirakis (2006): sorting by u^(1/w) is a weighted draw without replacement.
        draw = self._rng.random
        weight = self.turns.weight
        owed = self.turns.owed_queues()
        return sorted(queues, key=lambda queue: (queue in owed) + draw() ** (1.0 / weight(queue)), reverse=True)

    def update_from_reply(
        self, lanes: Sequence[Lane], answer: WorkAnswer, lookback_s: float, *, has_skipped: bool = False
    ) -> None:
        """Update the marks from the reply to a claim that read *lanes*, unless it *has_skipped* jobs of this worker."""
        self._last_claim_was_short = answer.short
        if self.turns.has_weights:
            self.turns.note_claim(lanes, answer)
        self._clock_offset_s = answer.now - time.monotonic()
        if has_skipped:
            return
        for index, mark in answer.marks.items():
            if lanes[index] in self._published:
                self._marks[lanes[index]] = mark
        # A claim exhausts each lane before it reads the next. So the lanes before the last one that yielded a job have
        # nothing claimable older than the look-back. After a short claim, that also holds for all lanes that yielded
        # none.
        last_index = max(answer.marks, default=0)
        exhausted = lanes if answer.short and lookback_s else lanes[:last_index]
        if exhausted:
            floor = Mark(mark_at(int((answer.now - (lookback_s or LOOKBACK_S)) * 1e6)), 0)
            for index, lane in enumerate(exhausted):
                is_exhausted = index < last_index or index not in answer.marks
                if is_exhausted and index not in answer.unread and self._marks.get(lane, floor) < floor:
                    self._marks[lane] = floor
        if answer.short:
            self._backlogs.clear()
        for lane in lanes[: last_index + 1]:
            self._backlogs.pop(lane, None)
        was_full = answer.jobs and not answer.short and not answer.jobs_over_byte_limit
        if was_full and last_index not in answer.unread and lanes[last_index] in self._published:
            last_job = answer.jobs[-1]
            self._marks[lanes[last_index]] = max(
                answer.marks[last_index], Mark(mark_at(round(last_job.run_at * 1e6)), last_job.id)
            )
            self._backlogs[lanes[last_index]] = self._marks[lanes[last_index]], answer.now
        for lane, mark in self._set_back_since_plan.items():
            if lane in self._marks:
                self._marks[lane] = min(mark, self._marks[lane])
