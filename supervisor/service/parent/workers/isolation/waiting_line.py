"""Finds out which jobs in the queue wait for an extra worker, without claiming them.

Always true: nothing is read while all kinds have room. The answer is a hint, which may be a moment old.

Elsewhere: what depends on it (extra_workers.py, placement.py).
"""

import asyncio
import time
from collections.abc import Callable, Collection, Mapping
from typing import Final

from supervisor.core.db.queries import isolation as isolation_sql
from supervisor.core.db.queries.isolation import WaitingKind
from supervisor.core.model.claims import Lane, Mark
from supervisor.core.runtime.callbacks import Callbacks
from supervisor.core.runtime.pauses import wait_at_most
from supervisor.service.parent.common import Common

_PAUSE_S: Final = (0.1, 0.5)  # between two reads, with and without a hand-over
_MAX_ROWS: Final = 1000  # for each lane


class WaitingLine:
    """The due jobs of isolated and quarantined kinds."""

    def __init__(self, common: Common) -> None:
        self._common = common
        self._watched_kinds: Collection[str] = ()
        self._changed = asyncio.Event()
        self.lanes: Callable[[], Mapping[Lane, Mark]] = dict
        """Returns the lanes and their marks."""
        self.kinds: list[WaitingKind] = []
        """The kinds that have such jobs, in the order of their first ones."""
        self._read_at = 0.0
        self.on_read: Callbacks[[]] = Callbacks()

    def watch(self, kinds: Collection[str]) -> None:
        """Keep reading the jobs of *kinds*, or stop if there are none."""
        if kinds and not self._watched_kinds:
            self._changed.set()
        self._watched_kinds = kinds

    def was_read_since(self, moment: float) -> bool:
        """Whether `kinds` has been read after this monotonic *moment*, or need not be read."""
        return not self._watched_kinds or self._read_at >= moment

    def claimed(self, kind: str, jobs: int) -> None:
        """Note that some *jobs* of *kind* have left the line."""
        remaining = [
            waiting._replace(jobs=waiting.jobs - jobs) if waiting.kind == kind else waiting for waiting in self.kinds
        ]
        self.kinds = [waiting for waiting in remaining if waiting.jobs > 0]
        self._changed.set()

    async def run(self) -> None:
        """Read the line when needed, until cancelled."""
        shortest_s, longest_s = _PAUSE_S
        while True:
            if self._watched_kinds or self.kinds:
                await wait_at_most(self._changed, longest_s)
            else:
                await self._changed.wait()
            self._changed.clear()
            if not self._watched_kinds or not await self._common.periodic.run(self._read, "waiting_line"):
                self.kinds = []
            self.on_read()
            await asyncio.sleep(shortest_s)

    async def _read(self) -> None:
        common, started_at = self._common, time.monotonic()
        served_queues = common.settings.served_queues
        lanes = {lane: mark for lane, mark in self.lanes().items() if served_queues.include(lane.queue)}
        kinds = set(self._watched_kinds).difference(common.kinds.skipped)
        self.kinds = await common.links.call(
            lambda conn: isolation_sql.list_waiting_kinds(
                conn, common.schema, lanes=lanes, kinds=kinds, most_rows=_MAX_ROWS
            )
        )
        self._read_at = started_at
