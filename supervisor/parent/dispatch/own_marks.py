"""Higher marks for the workers of this service, for lanes where jobs of foreign kinds wait.

A published mark is for all services: it stays before the first waiting job, whichever service runs that. If a worker
started to read there, it would read through all jobs that wait for another service. So the parent reads past them for
its workers, and sends them higher marks. Such a mark is where the first job begins that is not foreign.

Always true: the higher marks belong to the present foreign kinds. If a job appears below one, the next look finds it,
because it starts at the published mark again. These looks take a fiftieth of the time at most.

Elsewhere: which kinds are foreign (parent/kinds.py); published marks (parent/maintenance/sweeper.py); marks of workers
(worker/claim_order.py).
"""

import time
from collections.abc import Mapping
from typing import Final

from supervisor.db.connections.shared_links import Caller
from supervisor.db.queries import parent as parent_sql
from supervisor.model.claims import Lane, Mark
from supervisor.parent.kinds import Kinds

_LOOKBACK_S: Final = 1.0
_DUTY: Final = 50
_WORTH_MS: Final = 1.0


class OwnMarks:
    """The marks of one service."""

    def __init__(self, link: Caller, schema: str, *, kinds: Kinds) -> None:
        self._link = link
        self._schema = schema
        self._kinds = kinds
        self._next_at = 0.0
        self.published: Mapping[Lane, Mark] = {}
        """The published marks, as the last tick has read them."""
        self.higher: dict[Lane, Mark] = {}
        """The higher marks of lanes where it takes long to read on from the published mark."""

    def for_workers(self) -> dict[Lane, Mark]:
        """Return the marks that workers should use."""
        return {lane: max(mark, self.higher.get(lane, mark)) for lane, mark in self.published.items()}

    def forget(self) -> None:
        """Drop the higher marks: other kinds are foreign now."""
        self.higher, self._next_at = {}, 0.0

    async def look(self) -> None:
        """Find the higher marks, if there are foreign kinds and it is time. Raises what Link.call does."""
        foreign, began = self._kinds.foreign, time.monotonic()
        if not foreign or began < self._next_at:
            return
        marks = list(self.published.items())
        try:
            waters = await self._link.call(
                lambda conn: parent_sql.low_water(conn, self._schema, marks, lookback_s=_LOOKBACK_S, foreign=foreign)
            )
        finally:
            ended = time.monotonic()
            self._next_at = ended + _DUTY * (ended - began)
        if self._kinds.foreign == foreign:
            self.higher = {water.lane: water.mark for water in waters if water.cost_ms > _WORTH_MS}
        else:
            self.forget()
