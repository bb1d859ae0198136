"""Which events may be sent: one per key, in order, and never behind one that cannot be."""

import asyncio
import random
from collections.abc import Iterable
from typing import Any, cast

from supervisor.outbox.event import Event
from supervisor.outbox.event_buffer import MAX_EVENTS_PER_KEY, EventBuffer
from supervisor.outbox.writer import Writer
from tests.support.sizes import FULL
from tests.support.waiting import wait_until_async


class World:
    """A buffer over a table of pending events, as reader.py reads it."""

    def __init__(self, *, hold: bool = True, part: int = 0) -> None:
        self.now = 0.0
        self.buffer = EventBuffer(hold=hold, now=lambda: self.now)
        self.rows: dict[int, str | None] = {}
        self.attempts: dict[int, int] = {}
        self.wait_until: dict[int, float] = {}
        self.buffer.add_part(part, 1, -1)
        self.part = self.buffer.parts[part]
        self.lowest_new = 10**9
        self.seen: tuple[int, list[tuple[int, str | None, float]]] | None = None

    def lead_again(self, held: Iterable[str] = ()) -> None:
        """The part is lost, and led again from its beginning."""
        self.buffer.remove_part(self.part.number)
        self.part = self.buffer.add_part(self.part.number, 1, -1, held)

    def look(self, limit: int = 1000) -> None:
        self.begin(limit)
        self.end()

    def begin(self, limit: int = 1000) -> None:
        """A look is on its way: this is what it has seen."""
        self.buffer.begin_read()
        self.part.last_read_id = min(self.part.last_read_id, self.lowest_new - 1)
        self.lowest_new = 10**9
        found = sorted(row for row in self.rows if row > self.part.last_read_id)[:limit]
        self.seen = (self.part.last_read_id, [(row, self.rows[row], self.wait_until.get(row, 0.0)) for row in found])
        self.part.may_have_unread = len(found) == limit

    def end(self) -> None:
        """Its answer has come."""
        assert self.seen is not None
        pos, found = self.seen
        self.seen = None
        events = [
            (Event(row, 0, "t", key, str(row), b"", "{}", 0.0, 0), max(0.0, until - self.now))
            for row, key, until in found
        ]
        self.buffer.add_events(events, {0: pos}, {0: found[-1][0]} if found else {})

    def commit(self, row: int, key: str | None) -> None:
        """A row becomes visible: the next look finds it, at its place, wherever the position is."""
        self.rows[row] = key
        self.lowest_new = min(self.lowest_new, row)

    def take_all(self) -> list[Event]:
        taken = []
        while (event := self.buffer.take()) is not None:
            taken.append(event)
        return taken

    def publish(self, event: Event) -> None:
        self.buffer.mark_confirmed(event)
        del self.rows[event.id]
        self.buffer.remove(event)


def ids(events: list[Event]) -> list[int]:
    return [event.id for event in events]


def test_one_event_per_key_is_in_flight_across_many_keys() -> None:
    world = World()
    world.rows = {1: "a", 2: "b", 3: "a", 4: None, 5: None}
    world.look()
    first = world.take_all()
    assert ids(first) == [1, 2, 4, 5]
    world.publish(first[0])
    assert ids(world.take_all()) == [3]


def test_a_late_event_waits_while_its_key_has_one_in_flight_and_is_sent_next() -> None:
    """Its transaction committed after an event with a higher id had been sent."""
    world = World()
    world.rows = {2: "a", 3: "a"}
    world.look()
    [flying] = world.take_all()
    world.commit(1, "a")
    world.look()
    assert world.take_all() == []
    world.publish(flying)
    assert ids(world.take_all()) == [1]


def test_an_event_read_twice_is_buffered_once() -> None:
    world = World()
    world.rows = {1: "a", 2: None}
    world.look()
    assert len(world.take_all()) == 2
    world.part.last_read_id = -1
    world.look()
    assert world.take_all() == []


def test_an_event_removed_during_a_read_is_not_sent_again() -> None:
    world = World()
    world.rows = {1: None}
    world.look()
    [event] = world.take_all()
    world.buffer.begin_read()  # its snapshot still has the row
    world.publish(event)
    world.buffer.add(Event(1, 0, "t", None, "1", b"", "{}", 0.0, 0), 0.0)
    assert world.take_all() == []


def test_a_refused_event_keeps_its_key_and_nothing_else() -> None:
    world = World()
    world.rows = {1: "a", 2: "a", 3: "b", 4: None}
    world.look()
    bad = world.take_all()[0]
    world.buffer.retry_later(bad, 5.0)
    world.rows[5] = "a"
    world.look()
    assert world.take_all() == []
    assert world.buffer.event_count == 2, "only what is in flight"
    world.now = 6.0
    assert world.buffer.release_due_retries() == 1
    world.look()
    [again] = world.take_all()
    assert again.id == 1
    world.publish(again)
    world.look()
    assert ids(world.take_all()) == [2]


def test_a_parked_event_holds_its_key_until_it_is_released() -> None:
    world = World()
    world.rows = {1: "a", 2: "a"}
    world.look()
    [bad] = world.take_all()
    del world.rows[1]
    world.buffer.mark_parked(bad)
    world.rows[3] = "a"
    world.look()
    assert world.take_all() == []
    assert world.buffer.any_held
    assert world.buffer.update_held_keys([(0, "a")]) == 0
    assert world.buffer.update_held_keys([]) == 1
    world.look()
    [second] = world.take_all()
    assert second.id == 2


def test_a_key_goes_on_if_parked_events_do_not_hold_it() -> None:
    world = World(hold=False)
    world.rows = {1: "a", 2: "a"}
    world.look()
    [bad] = world.take_all()
    del world.rows[1]
    world.buffer.mark_parked(bad)
    assert ids(world.take_all()) == [2]


def test_a_hot_key_does_not_fill_the_buffer() -> None:
    world = World()
    world.rows |= dict.fromkeys(range(1000), "hot") | {1000: "cold"}
    world.look(5000)
    assert ids(world.take_all()) == [0, 1000]
    assert world.buffer.event_count == MAX_EVENTS_PER_KEY + 1


def test_events_read_after_skipped_rows_of_their_key_wait_for_the_next_read() -> None:
    """Its rows come after skipped rows that will be read again. If they were sent now, they would overtake those."""
    world = World()
    world.rows |= dict.fromkeys(range(MAX_EVENTS_PER_KEY + 10), "a")
    world.look()
    world.rows[1000] = "a"
    world.begin()
    for _ in range(MAX_EVENTS_PER_KEY):
        [event] = world.take_all()
        world.publish(event)
    world.end()
    assert world.take_all() == []
    world.look()
    assert ids(world.take_all()) == [MAX_EVENTS_PER_KEY]


def test_losing_a_part_drops_its_buffered_events() -> None:
    world = World()
    world.rows = {1: "a", 2: None, 3: "a"}
    world.look()
    flying = world.take_all()
    world.buffer.remove_part(0)
    assert world.buffer.event_count == 0
    for event in flying:
        assert world.buffer.token(event) is None
        world.buffer.mark_confirmed(event)
        world.buffer.remove(event)
        world.buffer.put_back(event)
    assert world.take_all() == []


async def test_an_event_refused_after_its_part_was_lost_and_led_again_is_not_overtaken() -> None:
    """The refusal belongs to the former lead. The event is still in the outbox, and the read under way returns it."""
    world = World()
    writer = Writer(cast("Any", None), cast("Any", None), world.buffer, relay=1, on_stored=lambda: None)
    writing = asyncio.ensure_future(writer.run())
    world.rows = {1: "k"}
    world.look()
    [flying] = world.take_all()
    world.lead_again()
    world.rows[2] = "k"
    world.begin()
    writer.record_refusal(flying, "nack")
    await wait_until_async(lambda: not writer.unstored_count, 5)
    writing.cancel()
    world.end()
    assert ids(world.take_all()) == [1]


def test_events_read_under_a_former_leadership_are_not_sent() -> None:
    """Another relay may have led the part in between, and published it."""
    world = World()
    world.rows = {1: "k", 2: None}
    world.begin()
    world.lead_again()
    world.end()
    assert world.take_all() == []
    del world.rows[1]
    world.look()
    assert ids(world.take_all()) == [2]


def test_a_key_parked_during_the_query_for_held_keys_stays_held() -> None:
    """The answer was read before the event was parked."""
    world = World()
    world.rows = {1: "a", 2: "a"}
    world.look()
    [bad] = world.take_all()
    before = world.buffer.held_keys()
    del world.rows[1]
    world.buffer.mark_parked(bad)
    assert world.buffer.update_held_keys([], before) == 0
    world.look()
    assert world.take_all() == []
    assert world.buffer.update_held_keys([], world.buffer.held_keys()) == 1


def test_an_answer_for_a_former_leadership_frees_no_key() -> None:
    world = World()
    before = world.buffer.held_keys()
    world.lead_again(held=["a"])
    world.rows = {2: "a"}
    assert world.buffer.update_held_keys([], before) == 0
    world.look()
    assert world.take_all() == []


def test_any_history_keeps_the_order_per_key_and_sends_every_event() -> None:
    """Random histories: refusals, outages, late commits, sweeps, small looks, parked and replayed events."""
    for seed in range(1000 if FULL else 150):
        rng = random.Random(seed)
        world = World(hold=True)
        keys = ["a", "b", "c", None]
        late = {row: rng.choice(keys[3:]) for row in rng.sample(range(200), 20)}
        later = [row for row in range(200) if row not in late]
        sent: list[tuple[int, str | None]] = []
        flying: list[Event] = []
        parked: dict[int, str | None] = {}
        published_of: dict[str, int] = {}
        for _ in range(5000):
            if not later and not late and not world.rows and not parked:
                break
            what = rng.random()
            if what < 0.2 and later:
                for _ in range(rng.randint(1, 30)):
                    if later:
                        row = later.pop(0)
                        world.commit(row, rng.choice(keys))
            elif what < 0.25 and late:
                world.commit(*late.popitem())
            elif what < 0.45:
                if world.seen is None:
                    world.begin(rng.randint(1, 60))
                else:
                    world.end()
                    flying += world.take_all()
            elif what < 0.5 and world.seen is None:
                world.now += rng.uniform(0, 3)
                world.buffer.release_due_retries()
            elif what < 0.52 and world.seen is None:
                world.part.last_read_id = -1
            elif what < 0.56 and parked and world.seen is None:  # what is freed is asked for between two looks
                world.commit(*parked.popitem())
                world.buffer.update_held_keys([(0, other) for other in parked.values() if other is not None])
            elif flying:
                event = flying.pop(rng.randrange(len(flying)))
                assert all(event.key is None or other.key != event.key for other in flying), (seed, event)
                fate = rng.random()
                if fate < 0.7:
                    sent.append((event.id, event.key))
                    if event.key is not None:
                        assert event.id > published_of.get(event.key, -1), (seed, event, sent)
                        published_of[event.key] = event.id
                    world.publish(event)
                elif fate < 0.8:
                    world.buffer.put_back(event)
                elif fate < 0.95:
                    wait = rng.uniform(0, 5)
                    world.wait_until[event.id] = world.now + wait
                    world.buffer.retry_later(event, wait)
                else:
                    parked[event.id] = event.key
                    del world.rows[event.id]
                    world.buffer.mark_parked(event)
                flying += world.take_all()
        else:
            raise AssertionError((seed, world.rows, parked, world.part))
        assert len(sent) == len(set(sent)) == 200, seed
        assert world.buffer.event_count == 0
        assert (world.part.events_by_key, world.part.skipped) == ({}, {}), seed
