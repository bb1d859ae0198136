"""Finds jobs that a worker can start behind those that it cannot, because their window is full (pacing.py).

    look_past(): read on in each lane, a bounded number of rows --> the first lane with such jobs --> work() from there

These reads have their own cursors, one set for each combination of skipped kinds. So a long backlog is read only once.

Always true: the lane marks do not move, so ordinary claims still find every job, including any that this search misses.

Elsewhere: when to search (claim_loop.py); the statement (functions/054_look_past.sql).
"""

from typing import Final, NamedTuple

from supervisor.db.connections.link import Link
from supervisor.db.queries import worker as worker_sql
from supervisor.model.claims import Lane, Mark
from supervisor.worker.claiming.claim_order import LOOKBACK_S, LaneMarks
from supervisor.worker.pacing import Avoided

_ROWS: Final = 5000
_MOST_COMBINATIONS: Final = 8


class Detour(NamedTuple):
    """A claim of up to *limit* jobs of one *lane*, from *mark* on, which leaves out the kinds in *skipped*."""

    lane: Lane
    mark: Mark
    limit: int
    skipped: tuple[str, ...]


class Skipping:
    """The search of one worker."""

    def __init__(self, link: Link, schema: str, marks: LaneMarks) -> None:
        self._link = link
        self._schema = schema
        self._marks = marks
        self._cursors: dict[frozenset[str], dict[Lane, Mark]] = {}
        self._fruitless: set[Lane] = set()
        self._has_more = False
        self._last: Avoided | None = None
        marks.on_move_back = self._move_back

    def again(self) -> None:
        """Note that there may be new jobs."""
        self._has_more = True
        self._fruitless = set()

    def is_due(self, avoided: Avoided) -> bool:
        """Whether a search may find jobs."""
        return self._has_more or avoided != self._last

    def _move_back(self, lane: Lane, mark: Mark) -> None:
        for cursors in self._cursors.values():
            if lane in cursors:
                cursors[lane] = min(mark, cursors[lane])

    async def search(self, avoided: Avoided, room: int) -> Detour | None:
        """Return the claim to make, for up to *room* jobs. If there is none, `is_due` says whether to search on."""
        foreign = self._marks.foreign
        if (kinds := avoided.kinds.union(foreign)) not in self._cursors and len(self._cursors) >= _MOST_COMBINATIONS:
            del self._cursors[next(iter(self._cursors))]
        cursors = self._cursors.setdefault(kinds, {})
        starts = {
            lane: mark if lane.priority < avoided.urgent_below else max(mark, cursors.get(lane, mark))
            for lane, mark in self._marks.in_order()
            if lane not in self._fruitless
        }
        before = dict(cursors)
        self._has_more, self._last = False, avoided  # first, because a wake may arrive before the reply
        found = await self._link.call(
            lambda conn: worker_sql.look_past(
                conn,
                self._schema,
                starts=starts,
                skipped=avoided.kinds,
                urgent_below=avoided.urgent_below,
                foreign=foreign,
                lookback_s=LOOKBACK_S,
                most=room,
                most_rows=_ROWS,
            )
        )
        for lane, mark, count, more in found:
            is_urgent = lane.priority < avoided.urgent_below
            if not is_urgent and cursors.get(lane) == before.get(lane):  # otherwise it has moved back meanwhile
                cursors[lane] = mark
            self._has_more |= bool(count) or (more and not is_urgent)
            if count:
                return Detour(lane, mark, count, foreign if is_urgent else tuple(kinds))
        return None

    def found_nothing(self, lane: Lane) -> None:
        """Leave out *lane* until `again`, because its queue is paused or at a limit, or others took its jobs."""
        self._fruitless.add(lane)
