"""Computes higher lane marks for this supervisor's workers, so that they skip jobs of foreign kinds.

A published mark is shared by all supervisors, so it stays before the first waiting job of any kind. A worker that
started there would scan every job that is waiting for another supervisor. Instead, the parent scans them once, and
sends its workers a mark at the first job that is not foreign.

Always true: the higher marks match the current foreign kinds. A job that appears below one is found by the next scan,
which starts at the published mark again. These scans take at most 2% of the time.

Elsewhere: which kinds are foreign (service/parent/kinds.py); published marks (service/parent/maintenance/sweeper.py);
marks of workers (service/worker/claiming/claim_order.py).
"""

import time
from collections.abc import Mapping
from typing import Final

from supervisor.core.db.connections.shared_links import AnyLink
from supervisor.core.db.queries import parent as parent_sql
from supervisor.core.model.claims import Lane, Mark
from supervisor.service.parent.kinds import Kinds

_LOOKBACK_S: Final = 1.0
_PAUSE_PER_SCAN_TIME: Final = 50  # so scans take 2% of the time
_SLOW_SCAN_MS: Final = 1.0


class OwnMarks:
    """The lane marks of one supervisor."""

    def __init__(self, link: AnyLink, schema: str, *, kinds: Kinds) -> None:
        self._link = link
        self._schema = schema
        self._kinds = kinds
        self._next_scan_at = 0.0
        self.published: Mapping[Lane, Mark] = {}
        """The published marks, as the last tick has read them."""
        self.slow_lane_marks: dict[Lane, Mark] = {}
        """The higher marks, for lanes where a scan from the published mark is slow."""

    def for_workers(self) -> dict[Lane, Mark]:
        """Return the marks that workers should use."""
        return {lane: max(mark, self.slow_lane_marks.get(lane, mark)) for lane, mark in self.published.items()}

    def forget(self) -> None:
        """Drop the higher marks, because the foreign kinds have changed."""
        self.slow_lane_marks, self._next_scan_at = {}, 0.0

    async def refresh(self) -> None:
        """Recompute the higher marks, if there are foreign kinds and a scan is due. Raises what Link.call does."""
        foreign, started_at = self._kinds.skipped, time.monotonic()
        if not foreign or started_at < self._next_scan_at:
            return
        marks = list(self.published.items())
        try:
            low_waters = await self._link.call(
                lambda conn: parent_sql.low_water(conn, self._schema, marks, lookback_s=_LOOKBACK_S, foreign=foreign)
            )
        finally:
            ended_at = time.monotonic()
            self._next_scan_at = ended_at + _PAUSE_PER_SCAN_TIME * (ended_at - started_at)
        if self._kinds.skipped == foreign:
            self.slow_lane_marks = {
                low_water.lane: low_water.mark for low_water in low_waters if low_water.cost_ms > _SLOW_SCAN_MS
            }
        else:
            self.forget()
