"""The room that the parent has offered a worker in extra workers, and how many jobs fit into it.

Each job takes a *share* of its kind's room. Isolated kinds compete for processes, so they have their room in common.
Jobs that arrive after a read may be of any kind, so a claim takes only as many of them as would fit in any case.

Elsewhere: the offers (parent/workers/isolation/offers.py); what a claim does about them (claiming/claim_route.py).
"""

import math
import time
from collections import Counter, defaultdict, deque
from collections.abc import Iterable, Mapping, Sequence, Set
from typing import Final

from supervisor.core.model.claims import DueJobs
from supervisor.core.model.handler import Handler
from supervisor.service.wire.hand_over_messages import Offer
from supervisor.service.worker.state.run import Run

_EXPECTED_FOR_S: Final = 10.0
_READS_PER_S: Final = 20
_FULL_ROOM: Final = 1 + 1e-9  # shares are rounded


class RoomLeft:
    """What is left of an *offer* after so many *calls* that it does not account for, and so many prefetched *jobs*.

    The batches of *keyed_kinds* are divided by headers, so each job of a claim may begin a call of its own.

    Attributes:
        full_kinds: The kinds of which no job fits now.
        expected: How many calls of each kind fit once the processes that are on their way are ready.
        kinds_expecting_no_room: The full kinds that expect no room.
        paced: The full kinds that wait for the pacing of their extra workers.
    """

    def __init__(
        self,
        offer: Offer,
        handlers: Mapping[str, Handler[...]],
        calls: Counter[str],
        jobs: Counter[str],
        keyed_kinds: Set[str],
    ) -> None:
        self._batch_sizes: dict[str, int] = {}
        self._shares: dict[str, tuple[str, float]] = {}  # with whose room it is
        self._used = defaultdict[str, float](float)
        self.expected: dict[str, int] = {}
        for kind, room in offer.room.items():
            handler = handlers.get(kind)
            self._batch_sizes[kind] = batch = (handler and handler.batch) or 1
            owner = "" if handler and handler.isolated else kind
            used_calls = calls[kind] + jobs[kind] / batch
            per_call = 1 if kind in keyed_kinds or (handler and handler.batch_by) else batch
            self._shares[kind] = owner, 1 / (room * per_call) if room else math.inf
            self._used[owner] += used_calls / max(1, room)
            self.expected[kind] = max(0, room + offer.coming.get(kind, 0) - int(used_calls))
        self.full_kinds = frozenset(
            kind for kind, (owner, share) in self._shares.items() if self._used[owner] + share > _FULL_ROOM
        )
        self.kinds_expecting_no_room = frozenset(kind for kind in self.full_kinds if not self.expected[kind])
        self.paced = (self.full_kinds - self.kinds_expecting_no_room).intersection(offer.paced)
        self.largest_batch = max(self._batch_sizes.values(), default=1)

    def calls_for(self, kind: str, jobs: int) -> int:
        """How many calls so many *jobs* of *kind* make."""
        return math.ceil(jobs / self._batch_sizes.get(kind, 1))

    def slots_for(self, waiting: Mapping[str, int]) -> int:
        """How many slots the *waiting* jobs of each kind will use in the room that they expect."""
        return sum(min(self.calls_for(kind, jobs), self.expected.get(kind, 0)) for kind, jobs in waiting.items())

    def limits(self, lanes: Sequence[DueJobs], limit: int) -> tuple[int, int]:
        """How many of *limit* jobs to claim from these *lanes*: in all, and from queues with a limit."""
        unlimited_kinds = [kind for lane in lanes if not lane.is_limited for kind in lane.kinds]
        limited_lanes = [lane.kinds for lane in lanes if lane.is_limited]
        all_kinds = [kind for lane in lanes for kind in lane.kinds]
        if self._shares.keys().isdisjoint(unlimited_kinds):
            limit = min(limit, len(all_kinds) + self.count_that_fit((), limit))
        else:
            limit = self.count_that_fit(all_kinds, self.count_that_fit(unlimited_kinds, limit))
        # Any of the limited queues may turn out to be at its limit.
        orders = (*limited_lanes, [kind for kinds in limited_lanes for kind in kinds])
        fitting = (self.count_that_fit(kinds, limit) for kinds in orders if not self._shares.keys().isdisjoint(kinds))
        return limit, min(fitting, default=limit)

    def count_that_fit(self, kinds: Sequence[str], limit: int) -> int:
        """How many of *limit* jobs fit, if the first are of these *kinds*, and the others of any that is claimed."""
        used = self._used.copy()
        for position, kind in enumerate(kinds[:limit]):
            if kind in self._shares:
                owner, share = self._shares[kind]
                used[owner] += share
                if used[owner] > _FULL_ROOM:
                    return max(1, position)
        for kind, (owner, share) in self._shares.items():
            if kind not in self.full_kinds:
                limit = min(limit, max(1, len(kinds) + int(max(0.0, _FULL_ROOM - used[owner]) / share)))
        return limit


class OfferedRoom:
    """The last offer to one worker, and what the worker has used of it."""

    def __init__(self, handlers: Mapping[str, Handler[...]]) -> None:
        self._handlers = handlers
        self.offer = Offer()
        self._keyed_kinds: set[str] = set()
        self._unused_room = RoomLeft(self.offer, handlers, Counter(), Counter(), self._keyed_kinds)
        self._unaccounted_kinds: deque[str] = deque()  # the kinds of the hand-overs that the offer does not account for
        self._sent_count = 0
        self._expected_until = 0.0
        self._read_at = deque([-math.inf] * _READS_PER_S, _READS_PER_S)

    def update_offer(self, offer: Offer) -> None:
        """Replace the previous offer."""
        if (self.offer.room or offer.quarantined) and offer.room != self.offer.room:
            self._expect_jobs()
        self.offer = offer
        self._unused_room = RoomLeft(offer, self._handlers, Counter(), Counter(), self._keyed_kinds)
        while len(self._unaccounted_kinds) > self._sent_count - offer.seen:
            self._unaccounted_kinds.popleft()

    def note_keyed_kinds(self, kinds: Set[str]) -> None:
        """Note that headers divide the batches of *kinds*. It applies from the next hand-over or offer on."""
        self._keyed_kinds.update(kinds)

    def handed_over(self, kind: str) -> None:
        """Note that a call of *kind* has been sent to the parent."""
        self._sent_count += 1
        self._unaccounted_kinds.append(kind)
        self._expect_jobs()

    def left(self, backlog: Iterable[Run]) -> RoomLeft:
        """The room for the next claim."""
        if not self._unaccounted_kinds and not (backlog and time.monotonic() < self._expected_until):
            return self._unused_room
        prefetched = Counter([run.job.kind for run in backlog])
        return RoomLeft(self.offer, self._handlers, Counter(self._unaccounted_kinds), prefetched, self._keyed_kinds)

    def may_exceed(self, room: RoomLeft, limit: int) -> bool:
        """Whether a claim of *limit* jobs is likely enough to take too many that the lanes have to be read first."""
        now = time.monotonic()
        return (now < self._expected_until or now - self._read_at[0] >= 1) and room.count_that_fit((), limit) < limit

    def note_read(self, lanes: Iterable[DueJobs]) -> bool:
        """Note what a read has found. Return whether that includes jobs for extra workers."""
        self._read_at.append(time.monotonic())
        if has_extra_jobs := any(not self.offer.room.keys().isdisjoint(lane.kinds) for lane in lanes):
            self._expect_jobs()
        return has_extra_jobs

    def _expect_jobs(self) -> None:
        """Read the lanes before each claim for a while."""
        self._expected_until = time.monotonic() + _EXPECTED_FOR_S
