"""Keeps a worker's claims within the room that the parent has offered in extra workers.

    a kind without room       claims skip it
    a kind with some room     a claim ends before the first job that would not fit

A claim cannot know what it will find, so the kinds of the next jobs are read first. Jobs that arrive later may
be of any kind, so the claim takes only as many of them as would fit in any case.

The read takes a round trip. While no such jobs are about, it precedes only the first twenty claims of each second. So a
busy worker may take too many from a sudden burst, as may one whose next jobs change before it claims them.

Elsewhere: the offers (parent/workers/isolation/offers.py); the claim (claiming/claim_loop.py).
"""

import math
import time
from collections import defaultdict, deque
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from supervisor.db.queries.isolation import LaneKinds
from supervisor.model.handler import Handler
from supervisor.wire.hand_over_messages import Offer
from supervisor.worker.run import Run

_EXPECTED_FOR_S: Final = 10.0
_READS_PER_S: Final = 20
_ALL: Final = 1 + 1e-9  # shares are rounded


class OfferedRoom:
    """The room of one worker. Each job takes a *share* of its kind's room. Isolated kinds have theirs in common."""

    def __init__(self, handlers: Mapping[str, Handler[...]]) -> None:
        self._handlers = handlers
        self.calls: Mapping[str, int] = {}
        """The last offer, by kind. Empty if no kind needs extra workers."""
        self._shares: dict[str, tuple[str, float]] = {}  # with whose room it is
        self._unseen: deque[str] = deque()  # the kinds of the hand-overs that the offer does not account for
        self._sent = 0
        self._used: dict[str, float] = {}
        self._full: frozenset[str] = frozenset()
        self._expected_until = 0.0
        self._read_at = deque([-math.inf] * _READS_PER_S, _READS_PER_S)

    def learn(self, offer: Offer) -> None:
        """Replace the previous offer."""
        if self.calls or offer.quarantined:
            self.expect_jobs()
        self.calls, self._shares = offer.room, {}
        for kind, calls in offer.room.items():
            handler = self._handlers.get(kind)
            jobs = calls * ((handler and handler.batch) or 1)
            self._shares[kind] = "" if handler and handler.isolated else kind, 1 / jobs if jobs else math.inf
        while len(self._unseen) > self._sent - offer.seen:
            self._unseen.popleft()

    def handed_over(self, kind: str) -> None:
        """Note that a call of *kind* has been sent to the parent."""
        self._sent += 1
        self._unseen.append(kind)
        self.expect_jobs()

    def expect_jobs(self) -> None:
        """Read the kinds before each claim for a while."""
        self._expected_until = time.monotonic() + _EXPECTED_FOR_S

    def full_kinds(self, backlog: Iterable[Run]) -> frozenset[str]:
        """The kinds that the next claim must skip. Call this before the other methods for that claim."""
        self._used = used = defaultdict[str, float](float)
        for kind in self._unseen:
            if kind in self._shares:
                used[self._shares[kind][0]] += 1 / max(1, self.calls[kind])
        for run in backlog if time.monotonic() < self._expected_until else ():
            if (share := self._shares.get(run.job.kind)) is not None:
                used[share[0]] += share[1]
        self._full = frozenset(kind for kind, (room, share) in self._shares.items() if used[room] + share > _ALL)
        return self._full

    def may_exceed(self, limit: int) -> bool:
        """Whether a claim of *limit* jobs is likely enough to take too many that the kinds have to be read first."""
        now = time.monotonic()
        return (now < self._expected_until or now - self._read_at[0] >= 1) and self._fitting((), limit) < limit

    def limits(self, lanes: Sequence[LaneKinds], limit: int) -> tuple[int, int]:
        """How many of *limit* jobs to claim from these *lanes*: in all, and from queues with a limit."""
        free = [kind for lane in lanes if not lane.is_limited for kind in lane.kinds]
        limited = [lane.kinds for lane in lanes if lane.is_limited]
        every = [kind for lane in lanes for kind in lane.kinds]
        self._read_at.append(time.monotonic())
        if not self._shares.keys().isdisjoint(every):
            self.expect_jobs()
        if self._shares.keys().isdisjoint(free):
            limit = min(limit, len(every) + self._fitting((), limit))
        else:
            limit = self._fitting(every, self._fitting(free, limit))
        # Any of the limited queues may turn out to be at its limit.
        orders = (*limited, [kind for kinds in limited for kind in kinds])
        fitting = (self._fitting(kinds, limit) for kinds in orders if not self._shares.keys().isdisjoint(kinds))
        return limit, min(fitting, default=limit)

    def _fitting(self, kinds: Sequence[str], limit: int) -> int:
        """How many of *limit* jobs fit, if the first are of these *kinds*, and the others of any that is claimed."""
        used = defaultdict(float, self._used)
        for position, kind in enumerate(kinds[:limit]):
            if (share := self._shares.get(kind)) is not None:
                used[share[0]] += share[1]
                if used[share[0]] > _ALL:
                    return max(1, position)
        for kind, (room, each) in self._shares.items():
            if kind not in self._full:
                limit = min(limit, max(1, len(kinds) + int(max(0.0, _ALL - used[room]) / each)))
        return limit
