"""The events that a relay has in memory, and which of them may be sent now.

    read --add--> ready --take--> in flight --mark_confirmed--> the next event of its key is ready;
                    ^                 |                         `remove` removes the event
                    |                 +--retry_later--> waits, until `release_due_retries` lets it be read again
                    +--put_back-------+--mark_parked--> its key is held, or the next event of its key is ready

The key space has 64 parts, and each part is led by one relay at a time. "In hand" means in this relay's memory.

Of each key, only the event with the lowest id is in flight. Events without a key have no order. The relay keeps only
events that it can send soon. It skips events behind one that waits or whose key is held, and all but the first few of
one key. For each such key it remembers the lowest skipped id. When the key is free again, the part is read again from
that id.

Always true: of two events of one key, the one with the lower id is sent first, even if one of them was skipped. Each
event is in hand once. The events in hand never exceed the room that the reader was given. If a part is lost and led
again, answers from before change nothing: they belong to the former lead.

Elsewhere: reading (reader.py); sending (sender.py).
"""

import heapq
import time
from bisect import insort
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final

from supervisor.outbox.event import Event

MAX_EVENTS_PER_KEY: Final = 50
"""The maximum number of buffered events with the same key."""
MAX_WAITING_EVENTS: Final = 100_000


@dataclass(slots=True)
class OutboxPart:
    """One part of the key space that this relay leads.

    Attributes:
        token: Identifies this lead; the database refuses writes under an older one.
        last_read_id: The highest id that was read.
        may_have_unread: Whether there may be unread rows above `last_read_id`.
        retiring: Whether the part is about to be given to another relay.
        events: The events in hand, by id.
        waiting: The ids of events that wait for another try, each with its key.
        events_by_key: For each key, the events in hand, in order. The first one is ready or in flight.
        blocked: Keys whose first event waits for another try; their other events are skipped.
        skipped: For each key, the lowest id that was read but not kept.
        held: Keys that a parked event holds back.
    """

    number: int
    token: int
    last_read_id: int
    may_have_unread: bool = True
    retiring: bool = False
    events: dict[int, Event] = field(default_factory=dict)
    waiting: dict[int, str | None] = field(default_factory=dict)
    events_by_key: dict[str, list[Event]] = field(default_factory=dict)
    blocked: set[str] = field(default_factory=set)
    skipped: dict[str, int] = field(default_factory=dict)
    held: set[str] = field(default_factory=set)

    def lowest_pending_id(self) -> int:
        """The lowest id that may be pending, as far as this relay knows."""
        lowest_ids = [min(ids) for ids in (self.events, self.waiting) if ids]
        if self.skipped:
            lowest_ids.append(min(self.skipped.values()))
        return min(lowest_ids, default=self.last_read_id + 1)


type HeldKeys = dict[int, tuple[OutboxPart, frozenset[str]]]
"""For each part that this relay leads: the part, and the keys that were held at that moment."""


class EventBuffer:
    """The events in hand of all parts that one relay leads.

    Args:
        hold: Whether a parked event holds back its key.
    """

    def __init__(self, *, hold: bool, now: Callable[[], float] = time.monotonic) -> None:
        self._hold_parked_keys = hold
        self._now = now
        self.parts: dict[int, OutboxPart] = {}
        self._ready: deque[tuple[OutboxPart, Event]] = deque()
        self._retry_heap: list[tuple[float, int, int]] = []  # when, part, id
        self._removed_since_read: set[int] = set()
        self._led_at_read: dict[int, OutboxPart] = {}
        self.event_count = 0
        """The number of buffered events."""

    # ---- parts

    def add_part(self, number: int, token: int, pos: int, held: Iterable[str] = ()) -> OutboxPart:
        """Begin to lead a part, and read it from *pos* on."""
        self.remove_part(number)
        part = self.parts[number] = OutboxPart(number, token, pos, held=set(held))
        return part

    def remove_part(self, number: int) -> None:
        """Stop leading a part. Answers for its events in flight change nothing here any more."""
        part = self.parts.pop(number, None)
        if part is not None:
            self.event_count -= len(part.events)
            part.events.clear()  # `take` skips events of the ready queue that are no longer in hand

    def token(self, event: Event) -> int | None:
        """The token with which the answer for *event* may be stored; None if its part is no longer led."""
        part = self.parts.get(event.part)
        return part.token if part is not None and part.events.get(event.id) is event else None

    # ---- events in

    def begin_read(self) -> None:
        """Call this before the outbox is read.

        An event may leave the outbox while the answer is on its way. `add` then ignores that event.
        """
        self._removed_since_read.clear()
        self._led_at_read = dict(self.parts)

    def part_held_since_read(self, number: int) -> OutboxPart | None:
        """The part with this number; None if it was lost after `begin_read`, even if this relay leads it again."""
        part = self.parts.get(number)
        return part if part is not None and self._led_at_read.get(number) is part else None

    def add_events(
        self, events: Iterable[tuple[Event, float]], positions: Mapping[int, int], highest: Mapping[int, int]
    ) -> None:
        """Add the events that were read.

        Args:
            events: The events in order of id, each with the seconds until it may be sent.
            positions: The position of each part when the read began. If a part was set back meanwhile, events above its
                new position are ignored now and read again later. Otherwise they could be sent before lower ids.
            highest: For each part, the highest id that was read, which becomes its position.
        """
        floors = {}
        for number, pos in positions.items():
            part = self.part_held_since_read(number)
            if part is None:
                continue
            if part.last_read_id != pos:
                floors[number] = part.last_read_id
            else:
                part.last_read_id = max(pos, highest.get(number, pos))
        for event, wait_s in events:
            if self.part_held_since_read(event.part) is not None and event.id <= floors.get(event.part, event.id):
                self.add(event, wait_s)

    def add(self, event: Event, wait_s: float) -> None:
        """Take an event that was read, or skip it if it cannot be sent soon."""
        part = self.parts.get(event.part)
        if part is None or event.id in part.events or event.id in part.waiting or event.id in self._removed_since_read:
            return
        key = event.key
        if key is not None:
            if key in part.held or key in part.blocked:
                _record_skipped(part.skipped, key, event.id)
                return
            if event.id >= part.skipped.get(key, event.id + 1):
                return  # a lower id of this key was skipped, and must be sent first
            key_queue = part.events_by_key.get(key)
            if key_queue is not None and len(key_queue) >= MAX_EVENTS_PER_KEY and event.id > key_queue[-1].id:
                part.skipped[key] = event.id
                return
        if wait_s > 0:
            self._wait(part, event, wait_s)
            return
        part.events[event.id] = event
        self.event_count += 1
        if key is None:
            self._ready.append((part, event))
            return
        key_queue = part.events_by_key.setdefault(key, [])
        insort(key_queue, event, key=lambda buffered: buffered.id)
        if len(key_queue) == 1:
            self._ready.append((part, event))

    def take(self) -> Event | None:
        """The next event to send; None if none may be sent now."""
        while self._ready:
            part, event = self._ready.popleft()
            if part.events.get(event.id) is event and not part.retiring:
                return event
        return None

    # ---- events out

    def mark_confirmed(self, event: Event) -> None:
        """Note that the broker has confirmed *event*, so the next one of its key is ready.

        The event stays in hand until `remove`.
        """
        part = self._part(event)
        if part is not None and event.key is not None:
            self._advance(part, event)

    def remove(self, event: Event) -> None:
        """Remove *event*: the broker has it, and it has left the outbox."""
        self._removed_since_read.add(event.id)
        part = self._part(event)
        if part is not None:
            self._drop(part, event)

    def put_back(self, event: Event) -> None:
        """Make *event* the next one again: it was not sent, but not because of its own content."""
        part = self._part(event)
        if part is not None:
            key_queue = part.events_by_key.get(event.key) if event.key is not None else None
            self._ready.appendleft((part, key_queue[0] if key_queue else event))

    def retry_later(self, event: Event, wait_s: float) -> None:
        """Let *event* wait for *wait_s* seconds before the next try. The other events of its key wait too."""
        part = self._part(event)
        if part is not None:
            self._drop(part, event)
            self._wait(part, event, wait_s)

    def mark_parked(self, event: Event) -> None:
        """Note that *event* was parked: it stays in the database and is not sent until an operator replays it."""
        if event.key is None or not self._hold_parked_keys:
            self._removed_since_read.add(event.id)  # otherwise its key is held, and it may come back
        part = self._part(event)
        if part is None:
            return
        self._drop(part, event)
        if event.key is None:
            return
        if self._hold_parked_keys:
            part.held.add(event.key)
            self._skip_rest_of_key(part, event)
        else:
            self._advance(part, event)

    def release_due_retries(self) -> int:
        """Let the waiting events that are due be read again, with the skipped ones of their keys; returns how many."""
        now = self._now()
        count = 0
        while self._retry_heap and self._retry_heap[0][0] <= now:
            _, number, event_id = heapq.heappop(self._retry_heap)
            part = self.parts.get(number)
            if part is None or event_id not in part.waiting:
                continue
            count += 1
            key = part.waiting.pop(event_id)
            part.last_read_id = min(part.last_read_id, event_id - 1)
            part.may_have_unread = True
            if key is not None:
                part.blocked.discard(key)
                self._reread(part, key)
        return count

    def next_due_s(self) -> float | None:
        """Seconds until the first waiting event is due; None if none waits."""
        return max(0.0, self._retry_heap[0][0] - self._now()) if self._retry_heap else None

    def held_keys(self) -> HeldKeys:
        """The keys that are held now. Take this before you ask the database, and pass it to `update_held_keys`."""
        return {number: (part, frozenset(part.held)) for number, part in self.parts.items()}

    def update_held_keys(self, held: Iterable[tuple[int, str]], before: HeldKeys | None = None) -> int:
        """Update the held keys from the database's answer; returns how many keys are free again.

        Args:
            held: All held keys in the database, each with its part.
            before: The result of `held_keys` from before the query. Keys that were parked since then, and parts that
                were lost since then, are not in the answer. None means that nothing can have changed meanwhile.
        """
        now_held: dict[int, set[str]] = {}
        for number, key in held:
            now_held.setdefault(number, set()).add(key)
        freed = 0
        for part, keys in (self.held_keys() if before is None else before).values():
            if self.parts.get(part.number) is not part:
                continue
            held_in_database = now_held.get(part.number, set())
            for key in keys - held_in_database:
                part.held.discard(key)
                self._reread(part, key)
                freed += 1
            for key in held_in_database - part.held:
                # An event of this key is parked, but not by this relay. One in flight may finish; no other is sent.
                part.held.add(key)
                for other in part.events_by_key.get(key, ())[1:]:
                    _record_skipped(part.skipped, key, other.id)
                    self._drop(part, other)
                del part.events_by_key.get(key, [])[1:]
        return freed

    @property
    def any_held(self) -> bool:
        """Whether a parked event holds back any key of these parts."""
        return any(part.held for part in self.parts.values())

    # ---- inside

    def _part(self, event: Event) -> OutboxPart | None:
        """The part that has *event* in hand; None if the event is no longer in hand."""
        part = self.parts.get(event.part)
        return part if part is not None and part.events.get(event.id) is event else None

    def _drop(self, part: OutboxPart, event: Event) -> None:
        if part.events.pop(event.id, None) is not None:
            self.event_count -= 1

    def _advance(self, part: OutboxPart, event: Event) -> None:
        assert event.key is not None
        key_queue = part.events_by_key.get(event.key)
        if key_queue and event in key_queue:
            key_queue.remove(event)
            if key_queue:
                self._ready.append((part, key_queue[0]))
                return
            del part.events_by_key[event.key]
        self._reread(part, event.key)

    def _wait(self, part: OutboxPart, event: Event, wait_s: float) -> None:
        if event.key is not None:
            part.blocked.add(event.key)
            self._skip_rest_of_key(part, event)
        elif len(part.waiting) >= MAX_WAITING_EVENTS:
            return  # the reader's sweep finds it when it is due
        part.waiting[event.id] = event.key
        heapq.heappush(self._retry_heap, (self._now() + wait_s, part.number, event.id))

    def _skip_rest_of_key(self, part: OutboxPart, event: Event) -> None:
        """Skip all other events of the key of *event*."""
        assert event.key is not None
        for other in part.events_by_key.pop(event.key, ()):
            if other is not event:
                _record_skipped(part.skipped, event.key, other.id)
                self._drop(part, other)

    def _reread(self, part: OutboxPart, key: str) -> None:
        """Let the skipped events of *key* be read again, because the key is free."""
        lowest = part.skipped.pop(key, None)
        if lowest is not None:
            part.last_read_id = min(part.last_read_id, lowest - 1)
            part.may_have_unread = True


def _record_skipped(skipped: dict[str, int], key: str, event_id: int) -> None:
    skipped[key] = min(event_id, skipped.get(key, event_id))
