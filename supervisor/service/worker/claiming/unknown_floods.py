"""Postpones jobs of unknown kinds in bulk, without claiming them, when a worker has found many of them.

Claiming them one by one would delay all the jobs behind them in their lanes.

Elsewhere: the statement (functions/065_unknown_kinds.sql).
"""

from collections.abc import Collection
from typing import Final

from supervisor.core.db.connections.link import Link
from supervisor.core.db.queries import worker as worker_sql
from supervisor.core.metrics import metrics
from supervisor.core.model.transitions import JobEvent
from supervisor.core.settings import Settings
from supervisor.service.worker.claiming.claim_order import LaneMarks
from supervisor.service.worker.state.run import Run

_MIN_FLOOD_JOBS: Final = 10  # a batch with at least this many jobs of unknown kinds can count as a flood
_FLOOD_ROWS: Final = 5000  # rows that one `put_back` statement examines during a flood
_DUE_FOR_S: Final = 0.5  # `put_back` skips jobs due for less than this, so that another worker can claim them


class UnknownKindFloods:
    """The floods that one worker meets. It has handlers for the *known_kinds*, and that collection may grow."""

    def __init__(self, link: Link, marks: LaneMarks, settings: Settings, known_kinds: Collection[str]) -> None:
        self._link = link
        self._marks = marks
        self._settings = settings
        self._known_kinds = known_kinds
        self.is_due = False
        """Whether `put_back` should be called."""

    def settled(self, batch: list[Run]) -> None:
        """Note the outcomes of a *batch* of runs."""
        unknown_count = sum(run.outcome is not None and run.outcome.event == JobEvent.UNKNOWN for run in batch)
        self.is_due = self.is_due or unknown_count >= max(_MIN_FLOOD_JOBS, len(batch) // 2)

    async def put_back(self) -> None:
        """Postpone the next jobs of unknown kinds."""
        self.is_due = False
        lanes, marks = self._marks.current()
        postponed_count, has_more = await self._link.call(
            lambda conn: worker_sql.put_back(
                conn,
                self._settings.schema_,
                lanes=lanes,
                marks=marks,
                known=(*self._known_kinds, *self._marks.foreign),
                due_s=_DUE_FOR_S,
                limit_s=self._settings.unknown_kind_limit_s,
                limit=_FLOOD_ROWS,
            )
        )
        metrics().unknown_kinds.inc(postponed_count)
        self.is_due = has_more and postponed_count >= _MIN_FLOOD_JOBS
