"""Keeps a worker's claims within the room that the parent has offered in extra workers.

    a kind without room       claims skip it
    a kind with some room     a claim ends before the first job that would not fit

A claim cannot know what it will find, so the kinds of the next jobs are read first. That takes a round trip, which is
made only at the worker's start and while such jobs are about. Otherwise, the first claim of a burst may take too many.

Elsewhere: the offers (parent/workers/offers.py); the claim (claiming/claim_loop.py).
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
        self._expected_until = math.inf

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
        return frozenset(kind for kind, (room, share) in self._shares.items() if used[room] + share > _ALL)

    def may_exceed(self, limit: int) -> bool:
        """Whether a claim of *limit* jobs is likely enough to take too many that the kinds have to be read first."""
        return time.monotonic() < self._expected_until and any(
            self._used.get(room, 0) + share <= _ALL < self._used.get(room, 0) + limit * share
            for room, share in self._shares.values()
        )

    def limits(self, lanes: Sequence[LaneKinds], limit: int) -> tuple[int, int]:
        """How many of *limit* jobs to claim from these *lanes*: in all, and from queues with a limit."""
        free = [kind for lane in lanes if not lane.is_limited for kind in lane.kinds]
        limited = [lane.kinds for lane in lanes if lane.is_limited]
        every = [kind for lane in lanes for kind in lane.kinds]
        if self._expected_until == math.inf and self._shares.keys().isdisjoint(every):
            self._expected_until = 0.0
        if not self._shares.keys().isdisjoint(free):
            limit = self._fitting(every, self._fitting(free, limit))
        # Any of the limited queues may turn out to be at its limit.
        orders = (*limited, [kind for kinds in limited for kind in kinds])
        return limit, min(self._fitting(kinds, limit) for kinds in orders)

    def _fitting(self, kinds: Sequence[str], limit: int) -> int:
        used = defaultdict(float, self._used)
        for position, kind in enumerate(kinds[:limit]):
            if (share := self._shares.get(kind)) is not None:
                used[share[0]] += share[1]
                if used[share[0]] > _ALL:
                    return max(1, position)
        return limit
