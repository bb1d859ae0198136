"""Finds the jobs that may start while pacing holds others.

    look_ahead(): the most urgent lane of each queue that has due jobs --> choose one --> work() from there

A job may pass held jobs of its own priority and of other queues, as far as the weights allow (queue_turns.py). It never
passes a more urgent job of its queue. Held jobs start anyway if one for which a slot is free is about to expire.

The search has its own cursors, one set for each combination of skipped kinds. So a long backlog is read only once.

Always true: the lane marks do not move, so ordinary claims still find every job, including any that this search misses.

Elsewhere: when to search (claim_loop.py); the statement (functions/054_look_past.sql).
"""

from typing import Final, NamedTuple

from supervisor.db.connections.link import Link
from supervisor.db.queries import worker as worker_sql
from supervisor.model.claims import Lane, Mark
from supervisor.worker.claiming.claim_order import LOOKBACK_S, LaneMarks
from supervisor.worker.claiming.claim_plan import HeldKinds

_ROWS: Final = 5000
_MOST_COMBINATIONS: Final = 8
_EXPIRES_SOON_S: Final = 5.0
"""A job that expires within this time is not held. Next to computing jobs, a search and a claim can take seconds."""


class StartableJobs(NamedTuple):
    """Up to *limit* jobs of one *lane*, from *mark* on, except the kinds in *skipped*. *passes* has the held queues."""

    lane: Lane
    mark: Mark
    limit: int
    skipped: tuple[str, ...]
    passes: tuple[str, ...] = ()
    would_expire: bool = False


class Skipping:
    """The search of one worker."""

    def __init__(self, link: Link, schema: str, marks: LaneMarks) -> None:
        self._link = link
        self._schema = schema
        self._marks = marks
        self._cursors: dict[frozenset[str], dict[Lane, Mark]] = {}
        self._fruitless: set[Lane] = set()
        self._has_more = False
        self._last: HeldKinds | None = None
        marks.on_move_back = self._move_back

    def again(self) -> None:
        """Note that there may be new jobs."""
        self._has_more = True
        self._fruitless = set()

    def is_due(self, held: HeldKinds) -> bool:
        """Whether a search may find jobs."""
        return self._has_more or held != self._last

    def _move_back(self, lane: Lane, mark: Mark) -> None:
        for cursors in self._cursors.values():
            if lane in cursors:
                cursors[lane] = min(mark, cursors[lane])

    async def search(self, held: HeldKinds, room: int, free: int) -> StartableJobs | None:
        """Find up to *room* jobs, for a worker with *free* slots. If there are none, `is_due` says whether to go on."""
        foreign, marks = self._marks.foreign, dict(self._marks.in_order())
        if (kinds := held.kinds.union(foreign)) not in self._cursors and len(self._cursors) >= _MOST_COMBINATIONS:
            del self._cursors[next(iter(self._cursors))]
        cursors = self._cursors.setdefault(kinds, {})
        before = dict(cursors)
        self._has_more, self._last = False, held  # first, because a wake may arrive before the reply
        fronts = await self._link.call(
            lambda conn: worker_sql.look_ahead(
                conn,
                self._schema,
                marks=marks,
                cursors={lane: mark for lane, mark in before.items() if lane.priority >= held.urgent_below},
                skipped=held.kinds,
                urgent_below=held.urgent_below,
                foreign=foreign,
                lookback_s=LOOKBACK_S,
                most=room,
                most_rows=_ROWS,
                free=free,
                soon_s=_EXPIRES_SOON_S,
            )
        )
        fronts = [front for front in fronts if front.lane not in self._fruitless]
        waiting = tuple(front.lane.queue for front in fronts if not front.startable)
        found: list[StartableJobs] = []
        for lane, mark, startable, more, expiring in fronts:
            is_urgent = lane.priority < held.urgent_below
            if not is_urgent and cursors.get(lane) == before.get(lane):  # otherwise it has moved back meanwhile
                cursors[lane] = mark
            self._has_more |= more and not startable and not is_urgent
            if expiring:
                found.insert(0, StartableJobs(lane, marks[lane], expiring, foreign, would_expire=True))
            elif startable and is_urgent:
                found.append(StartableJobs(lane, mark, startable, foreign, waiting))
            elif startable and (limit := self._marks.turns.may_pass(waiting, lane.queue, startable)):
                found.append(StartableJobs(lane, mark, limit, tuple(kinds), waiting))
        self._has_more |= bool(found)
        return found[0] if found else None

    def found_nothing(self, lane: Lane) -> None:
        """Leave out *lane* until `again`, because its queue is paused or at a limit, or others took its jobs."""
        self._fruitless.add(lane)
