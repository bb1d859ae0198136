"""Reads pending events from the outbox: each row once, even if its transaction commits late.

    read_new_events --rows--> buffer
      '-- keeps the snapshot: the next read also asks for rows of the transactions that were open in it

A *look* is one query for new events. It reads each part from above the highest id that was read before. Rows with lower
ids can still appear, because their transactions were open. The look finds those by transaction. outbox/sql/relay.sql
explains why this misses no row and reads no dead rows. There are two additions:

    sweep    About once a minute, each part is read from its beginning, one part after the other. This uses at most
             1/50 of the time, and finds rows that were written in an unusual way.
    settle   A new leader of a part should not read it from the beginning. So this relay publishes a position below
             which no event is pending: one that it has read, once all transactions that were open then have ended. It
             does that only if the position has moved far.

Always true: after `reset` (a lost connection, another server), every part is read from its beginning.

Elsewhere: the events that were read (event_buffer.py); when to look (relay.py).
"""

import time
from dataclasses import dataclass
from typing import Final

from supervisor.core.db.connections.link import Link
from supervisor.core.settings import Settings
from supervisor.errors import DatabaseUnavailable
from supervisor.outbox.event import Event
from supervisor.outbox.event_buffer import EventBuffer, OutboxPart
from supervisor.outbox.queries import relay as relay_sql

_MAX_LATE_ROWS: Final = 2000
"""The maximum number of late rows per read: those that were committed below a position that was already read."""
_SWEEP_ALL_S: Final = 60.0
_SWEEP_PAUSE_FACTOR: Final = 50
_WORTH_PUBLISHING: Final = 20_000
"""By how many ids a part's starting position must advance before it is stored again."""
_SETTLE_S: Final = 10.0


@dataclass(frozen=True, slots=True)
class SettledPositions:
    """Positions below which no event can appear once all transactions in `open` have ended."""

    positions: dict[int, int]
    open: frozenset[int]


class Reader:
    """Reads the outbox for one relay."""

    def __init__(self, link: Link, settings: Settings, buffer: EventBuffer, *, relay: int) -> None:
        self._link = link
        self._schema = settings.schema_
        self._buffer = buffer
        self._relay = relay
        self._last_snapshot: relay_sql.TransactionSnapshot | None = None
        self._xids_to_reread: frozenset[int] = frozenset()
        self._rotation = 0
        self._next_sweep = 0.0
        self._sweep_count = 0
        self._sweep_cost = 0.0
        self._next_settle = 0.0
        self._settled: SettledPositions | None = None
        self._published_lows: dict[int, tuple[int, int]] = {}

    @property
    def open_transactions(self) -> frozenset[int]:
        """The transactions that were open at the last look: they may still commit rows."""
        return self._last_snapshot.open if self._last_snapshot else frozenset()

    def reset(self) -> None:
        """Forget all that was read, so that every part is read from its beginning."""
        self._last_snapshot = None
        self._settled = None
        self._xids_to_reread = frozenset()
        for part in self._buffer.parts.values():
            part.last_read_id = -1
            part.may_have_unread = True

    async def read_new_events(self, limit: int) -> int:
        """Read new events, about *limit* at most. Returns the number of rows; raises the errors of Link.call."""
        buffer = self._buffer
        began = time.monotonic()
        parts = [part for part in buffer.parts.values() if not part.retiring]
        if not parts or limit < 1:
            return 0
        is_sweep = self._sweep_next(parts, began)
        self._rotation = (self._rotation + 1) % len(parts)
        parts = parts[self._rotation :] + parts[: self._rotation]
        unread_parts = sum(part.may_have_unread for part in parts)
        limit_per_part = max(1, -(-limit // max(1, unread_parts)))
        since = self._last_snapshot
        if since is not None and self._xids_to_reread:
            since = relay_sql.TransactionSnapshot(since.next, since.open | self._xids_to_reread)
        buffer.begin_read()
        positions = [(part.number, part.last_read_id) for part in parts]
        try:
            snapshot, rows = await self._link.call(
                lambda conn: relay_sql.read_outbox(
                    conn,
                    self._schema,
                    positions=positions,
                    limit_per_part=limit_per_part,
                    limit=limit,
                    since=since,
                    max_late_rows=_MAX_LATE_ROWS,
                )
            )
        except DatabaseUnavailable:
            self.reset()
            raise
        if since is not None and snapshot.next < since.next:
            self.reset()  # another server answered, and it lacks transactions that were seen before
            return len(rows)
        if is_sweep:
            self._sweep_cost = time.monotonic() - began
        late_rows = [row for row in rows if row.late]
        # If the answer lacks some late rows, the next look asks for the same transactions again.
        has_all_late_rows = len(late_rows) < _MAX_LATE_ROWS
        self._xids_to_reread = frozenset() if has_all_late_rows or since is None else since.open
        self._last_snapshot = (
            snapshot
            if has_all_late_rows or since is None
            else relay_sql.TransactionSnapshot(since.next, snapshot.open | since.open)
        )
        self._buffer_rows(rows, dict(positions), limit_per_part, limit)
        if time.monotonic() >= self._next_settle:
            self._next_settle = time.monotonic() + _SETTLE_S
            await self._settle()
        return len(rows)

    def _buffer_rows(
        self, rows: list[relay_sql.Row], positions: dict[int, int], limit_per_part: int, limit: int
    ) -> None:
        """Add the rows to the buffer in order of id, and move the positions up."""
        counts: dict[int, int] = {}
        highest: dict[int, int] = {}
        for row in rows:
            if not row.late:
                counts[row.part] = counts.get(row.part, 0) + 1
                highest[row.part] = max(row.id, highest.get(row.part, -1))
        new_count = sum(counts.values())
        for number, pos in positions.items():
            part = self._buffer.part_held_since_read(number)
            if part is not None and part.last_read_id == pos:
                # If the look reached its limit before this part, the part was not read: keep what was known.
                part.may_have_unread = counts.get(number, 0) >= limit_per_part or (
                    new_count >= limit and part.may_have_unread
                )
        rows.sort(key=lambda row: row.id)
        self._buffer.add_events(((_as_event(row), row.wait_s or 0.0) for row in rows), positions, highest)

    def _sweep_next(self, parts: list[OutboxPart], now: float) -> bool:
        """Let this look read the next part from its beginning, if it is time for that."""
        if now < self._next_sweep or self._last_snapshot is None:
            return False
        self._next_sweep = now + max(_SWEEP_ALL_S / len(parts), _SWEEP_PAUSE_FACTOR * self._sweep_cost)
        part = parts[self._sweep_count % len(parts)]
        self._sweep_count += 1
        part.last_read_id, part.may_have_unread = -1, True
        return True

    async def _settle(self) -> None:
        """Publish where a new leader may begin, for parts in which that position has moved far."""
        snapshot = self._last_snapshot
        if snapshot is None:
            return
        if self._settled is not None and self._settled.open & snapshot.open:
            return  # an open transaction may still commit a row below these positions
        lows = []
        for number, pos in (self._settled.positions if self._settled else {}).items():
            part = self._buffer.parts.get(number)
            if part is None:
                continue
            low = min(pos + 1, part.lowest_pending_id())
            token, published = self._published_lows.get(number, (part.token, 0))
            if low - (published if token == part.token else 0) > _WORTH_PUBLISHING:
                self._published_lows[number] = (part.token, low)
                lows.append((number, part.token, low))
        if lows:
            await self._link.call(
                lambda conn: relay_sql.advance_low_water_marks(conn, self._schema, relay=self._relay, lows=lows)
            )
        positions = {part.number: part.last_read_id for part in self._buffer.parts.values() if part.last_read_id >= 0}
        self._settled = SettledPositions(positions, snapshot.open)


def _as_event(row: relay_sql.Row) -> Event:
    return Event(
        row.id,
        row.part,
        row.topic,
        row.key,
        row.event_id,
        row.payload.encode(),
        row.headers,
        row.created_at,
        row.attempts,
    )
