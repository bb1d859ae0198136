"""Stores the broker's answers: confirmed events leave the outbox; refused ones count an attempt and are parked at last.

    record_confirmation --+--> waiting --one batch per round trip--> stored, and removed from the buffer
    record_refusal -------'      ^ |
                                 '-' database unreachable: tried again while this relay leads their parts

Always true: an answer is stored only while the lead lasts under which the event was sent. If the part was lost
meanwhile, the answer is dropped, even if this relay leads the part again. The new leader sends the event again. While
one batch is written, the next one collects.

Elsewhere: sending (sender.py); the statements (outbox/sql/relay.sql).
"""

import asyncio
from collections import Counter, deque
from collections.abc import Callable
from itertools import islice
from typing import Final

from supervisor.core.db.connections.link import DatabaseError, Link, first_line
from supervisor.core.metrics import metrics
from supervisor.core.runtime.lateness import Lateness
from supervisor.core.runtime.log import LogThrottle, get_logger
from supervisor.core.runtime.secrets import mask
from supervisor.core.settings import Settings
from supervisor.errors import DatabaseUnavailable
from supervisor.outbox.event import Event
from supervisor.outbox.event_buffer import EventBuffer
from supervisor.outbox.queries import relay as relay_sql

_MAX_BATCH_SIZE: Final = 1000
_MAX_ERROR_LENGTH: Final = 500
_RETRY_S: Final = 0.2

log = get_logger("relay")


class Writer:
    """Stores the broker's answers for one relay.

    Args:
        relay: The relay's id.
        on_stored: Called when a batch is stored.
        lateness: Notes successes and failures of storing, for readiness.
    """

    def __init__(
        self,
        link: Link,
        settings: Settings,
        buffer: EventBuffer,
        *,
        relay: int,
        on_stored: Callable[[], None],
        lateness: Lateness | None = None,
    ) -> None:
        self._lateness = lateness or Lateness({})
        self._link = link
        self._settings = settings
        self._buffer = buffer
        self._relay = relay
        self._on_stored = on_stored
        self._confirmed: deque[Event] = deque()
        self._refused: deque[tuple[Event, str]] = deque()
        self._waiting_by_part: Counter[int] = Counter()
        self._wakeup = asyncio.Event()  # set when there is an answer to store
        self._idle = asyncio.Event()
        self._idle.set()
        self._log_throttle = LogThrottle(every_s=5.0)
        self.counts: Counter[str] = Counter()
        """published, refused, parked: events since the start."""

    @property
    def unstored_count(self) -> int:
        return len(self._confirmed) + len(self._refused)

    def unstored_count_of(self, part: int) -> int:
        """How many answers for one part are not stored yet."""
        return self._waiting_by_part[part]

    def record_confirmation(self, event: Event) -> None:
        """Store that the broker has accepted *event*."""
        self._confirmed.append(event)
        self._schedule_store(event)

    def record_refusal(self, event: Event, reason: str) -> None:
        """Store that the broker has refused *event*."""
        self._refused.append((event, mask(reason)[:_MAX_ERROR_LENGTH].replace("\x00", "?")))
        self._schedule_store(event)

    def _schedule_store(self, event: Event) -> None:
        self._waiting_by_part[event.part] += 1
        self._idle.clear()
        self._wakeup.set()

    async def wait_until_stored(self) -> None:
        await self._idle.wait()

    async def run(self) -> None:
        """Store answers until cancelled."""
        while True:
            await self._wakeup.wait()
            self._wakeup.clear()
            try:
                with self._lateness.round("store"):
                    while self._confirmed:
                        await self._store_confirmed()
                        self._lateness.progressed("store")
                    while self._refused:
                        await self._store_refused()
                        self._lateness.progressed("store")
            except (DatabaseUnavailable, DatabaseError) as error:
                self._log_throttle.emit(
                    log.warning,
                    "relay.not_stored",
                    reason=first_line(error),
                    waiting=self.unstored_count,
                    did="retrying while this relay leads the partitions",
                )
                await asyncio.sleep(_RETRY_S)
                self._wakeup.set()
                continue
            if not self.unstored_count:
                self._idle.set()

    async def _store_confirmed(self) -> None:
        batch = list(islice(self._confirmed, _MAX_BATCH_SIZE))
        settings = self._settings
        still_led = {event: token for event in batch if (token := self._buffer.token(event)) is not None}
        if still_led:
            await self._link.call(
                lambda conn: relay_sql.confirm_events(
                    conn,
                    settings.schema_,
                    relay=self._relay,
                    events=[(event.part, token, event.id) for event, token in still_led.items()],
                    keep=settings.keep_sent_days > 0,
                    keep_payload=settings.keep_payload,
                )
            )
        for event in batch:
            self._confirmed.popleft()
            self._waiting_by_part[event.part] -= 1
            if event in still_led:
                self._buffer.remove(event)
        self._count("published", len(batch))
        self._on_stored()

    async def _store_refused(self) -> None:
        batch = list(islice(self._refused, _MAX_BATCH_SIZE))
        settings = self._settings
        still_led = {event: token for event, _ in batch if (token := self._buffer.token(event)) is not None}
        answers: dict[int, relay_sql.Refusal] = {}
        if still_led:
            refusals = await self._link.call(
                lambda conn: relay_sql.refuse_events(
                    conn,
                    settings.schema_,
                    relay=self._relay,
                    events=[
                        (event.part, still_led[event], event.id, reason)
                        for event, reason in batch
                        if event in still_led
                    ],
                    max_attempts=settings.outbox_max_attempts,
                    base_s=settings.retry_base_s,
                    cap_s=settings.retry_cap_s,
                )
            )
            answers = {answer.id: answer for answer in refusals}
        for event, reason in batch:
            self._refused.popleft()
            self._waiting_by_part[event.part] -= 1
            answer = answers.get(event.id)
            if answer is not None:
                self._handle_refusal(event, reason, answer)
            elif event in still_led:
                # The event is not in the outbox. An earlier try parked it and the answer was lost, or an operator
                # removed it. Treat its key as held until the database shows whether it is.
                self._buffer.mark_parked(event)
        self._on_stored()

    def _handle_refusal(self, event: Event, reason: str, answer: relay_sql.Refusal) -> None:
        """Handle a stored refusal: the event is tried again later, or it was parked."""
        self._count("refused")
        log_fields = {
            "id": event.id,
            "event_id": event.event_id,
            "topic": event.topic,
            "attempts": answer.attempts,
            "reason": reason,
        }
        if answer.parked:
            self._count("parked")
            self._buffer.mark_parked(event)
            self._log_throttle.emit(
                log.error, "event.parked", **log_fields, remedy="supervisor outbox list, replay or drop"
            )
        else:
            self._buffer.retry_later(event, answer.wait_s)
            self._log_throttle.emit(log.warning, "event.refused", **log_fields, again_in_s=round(answer.wait_s, 1))

    def _count(self, outcome: str, events: int = 1) -> None:
        self.counts[outcome] += events
        metrics().outbox_events.labels(outcome).inc(events)
