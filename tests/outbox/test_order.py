"""An event leaves the outbox only when the broker has it, and the events of a key arrive in order.

The relay and the database are real; the broker answers when the test says so.
"""

import asyncio
from contextlib import asynccontextmanager

import pytest

from supervisor import publish
from supervisor.core.db.connections.link import Link
from supervisor.errors import DatabaseUnavailable
from supervisor.outbox import reader
from supervisor.outbox.event import EventRefused
from supervisor.outbox.event_buffer import EventBuffer
from supervisor.outbox.leadership import Leadership
from supervisor.outbox.queries import relay as relay_sql
from supervisor.outbox.relay import Relay
from supervisor.settings import Settings
from tests.outbox.leaders import SCHEMA, SlowBroker, lead, relaying
from tests.support.proxy import Proxy
from tests.support.waiting import wait_until_async as until

LONG = {"outbox_lease_s": 600}
BLOCKED = "select pid from pg_stat_activity where datname = current_database() and wait_event_type = 'Lock'"


def events(db, *keys):
    conn = db.connect()
    return [publish(conn, "t", {}, key=key).id for key in keys]


def pending(db):
    return [row[0] for row in db.rows("select id from supervisor.outbox order by id")]


def slow(broker, event_id):
    broker.slow[event_id] = asyncio.get_running_loop().create_future()
    return broker.slow[event_id]


async def passes(db, key="other"):
    """Wait until a new event of another key has gone all the way, so the relay has had the chance to send others."""
    [marker] = events(db, key)
    await until(lambda: marker not in pending(db))
    return marker


async def test_an_event_stays_in_the_outbox_until_it_is_confirmed_and_a_stop_waits_for_that(db):
    broker, stop = SlowBroker(), asyncio.Event()
    first, second = events(db, "k", "k")
    answer = slow(broker, first)
    relay = Relay(Settings(**LONG), db.conninfo, broker, broker="slow")
    running = asyncio.create_task(relay.run(stop))
    marker = await passes(db)
    assert (sorted(broker.sent), pending(db)) == ([first, marker], [first, second])
    stop.set()
    await until(lambda: relay.leadership.leaving)
    await asyncio.wait([running], timeout=0.3)  # a relay that does not wait for the answer is gone by now
    assert db.value("select count(holder) from supervisor.outbox_part") == 64
    answer.set_result(None)
    assert await running
    assert (pending(db), db.value("select count(holder) from supervisor.outbox_part")) == ([second], 0)


async def test_a_confirmation_that_cannot_be_stored_at_first_is_stored_later_and_its_event_is_sent_once(db):
    broker, [only] = SlowBroker(), events(db, "k")
    with db.connect(autocommit=False) as blocker:
        blocker.execute("select from supervisor.outbox for update")
        async with relaying(db, broker, **LONG):
            [(pid,)] = await until(lambda: db.rows(BLOCKED))
            db.execute("select pg_terminate_backend(%s, 10000)", [pid])
            blocker.rollback()
            await until(lambda: not pending(db))
    assert broker.sent == [only]


async def test_a_refused_event_is_tried_before_the_next_of_its_key_and_holds_it_when_parked_also_for_a_new_relay(db):
    class Refusing(SlowBroker):
        async def publish(self, event):
            await super().publish(event)
            if event.id == first and broker.sent.count(first) <= 3:
                raise EventRefused("no")

    broker, (first, second) = Refusing(), events(db, "k", "k")
    async with relaying(db, broker, **LONG, outbox_max_attempts=3):
        await until(lambda: db.rows("select id, attempts from supervisor.outbox_parked") == [(first, 3)])
        markers = [await passes(db)]
    async with relaying(db, broker, **LONG):
        markers.append(await passes(db))
        assert broker.sent == [first] * 3 + markers
        db.execute("select supervisor.replay_events(%s)", [[first]])
        await until(lambda: not pending(db))
    assert broker.sent[5:] == [first, second]


async def test_a_relay_whose_lease_has_ended_sends_nothing_although_it_has_not_dropped_its_parts_yet(db, monkeypatch):
    broker = SlowBroker()
    async with relaying(db, broker, **LONG):
        first = await passes(db)
        await until(lambda: db.value("select waiting from supervisor.relay"))
        asked = []
        monkeypatch.setattr(Leadership, "has_valid_lease", property(lambda _: asked.append(1)))
        await until(lambda: asked)  # a read that was under way has ended
        events(db, "k")
        asked.clear()
        await until(lambda: len(asked) > 1)
        assert broker.sent == [first]


# ---- reading


class Reading:
    """A reader that leads all parts."""

    def __init__(self, link, led):
        self.buffer = EventBuffer(hold=True)
        for one in led.values():
            self.buffer.add_part(one.part, one.token, one.low - 1)
        self.reader = reader.Reader(link, Settings(), self.buffer, relay=1)

    async def publish_all(self, db):
        """Read until nothing is left, and return the ids in the order in which they would be sent."""
        sent = []
        while await self.reader.read_new_events(1000):
            while event := self.buffer.take():
                sent.append(event.id)
                db.execute("delete from supervisor.outbox where id = %s", [event.id])
                self.buffer.mark_confirmed(event)
                self.buffer.remove(event)
        return sent


@asynccontextmanager
async def reading(conninfo):
    link = Link(conninfo, name="reading", statement_timeout_s=60, connect_timeout_s=60)
    try:
        yield Reading(link, await link.call(lead))
    finally:
        await link.close()


@pytest.fixture(autouse=True)
def _without_sweeps(monkeypatch):
    """A sweep would find what a read has missed, but only after later events of its key."""
    monkeypatch.setattr(reader.Reader, "_sweep_next", lambda *_: False)


async def test_events_that_commit_late_are_sent_in_order_even_if_one_read_cannot_return_them_all(db, monkeypatch):
    monkeypatch.setattr(reader, "_MAX_LATE_ROWS", 2)
    open_ = db.connect(autocommit=False)
    late = [publish(open_, "t", {}, key="k").id for _ in range(5)]
    early = events(db, "k")
    async with reading(db.conninfo) as one:
        assert await one.publish_all(db) == early
        open_.commit()
        after = events(db, "k")
        assert await one.publish_all(db) == late + after


async def test_after_a_lost_connection_the_outbox_is_read_from_its_beginning(db):
    """After a failover, the new server may have an event again that the former one had deleted."""
    with Proxy(db.conninfo) as proxy:
        async with reading(proxy.conninfo) as one:
            [first] = events(db, "k")
            await one.reader.read_new_events(1000)
            event = one.buffer.take()
            one.buffer.mark_confirmed(event)
            one.buffer.remove(event)
            assert await one.publish_all(db) == []
            proxy.cut()
            with pytest.raises(DatabaseUnavailable):
                await one.reader.read_new_events(1000)
            assert await one.publish_all(db) == [first]


@pytest.mark.parametrize("behind", ["open transaction", "unconfirmed event", "replayed event"])
async def test_the_position_for_the_next_leader_never_passes_a_pending_event(db, monkeypatch, behind):
    monkeypatch.setattr(reader, "_WORTH_PUBLISHING", 0)
    monkeypatch.setattr(reader, "_SETTLE_S", 0)
    events(db, "k")
    conn = db.connect(autocommit=behind != "open transaction")
    first = publish(conn, "t", {}, key="k").id
    events(db, "k")
    low = "select max(low) from supervisor.outbox_part"
    if behind == "replayed event":
        columns = "id, created_at, attempts, part, topic, key, event_id, payload, headers"
        db.execute(
            f"with gone as (delete from supervisor.outbox where id = %s returning *)"
            f" insert into supervisor.outbox_parked ({columns}, last_error) select {columns}, 'no' from gone",
            [first],
        )
    async with reading(db.conninfo) as one:
        if behind != "unconfirmed event":
            await one.publish_all(db)
        for _ in range(3):
            await one.reader.read_new_events(1000)
    if behind == "replayed event":
        assert db.value(low) > first
        db.execute("select supervisor.replay_events(%s)", [[first]])
    assert db.value(low) <= first


# ---- leaders


async def test_a_part_has_one_leader_and_answers_of_a_former_lead_of_the_same_relay_change_nothing(db):
    [only] = events(db, "k")
    part = db.value("select part from supervisor.outbox")
    async with await db.aconnect() as conn:
        former = (part, (await lead(conn, relay=1))[part].token, only)
        assert await lead(conn, relay=2) == {}
        await relay_sql.release_parts(conn, SCHEMA, relay=2, parts=[part])
        assert await lead(conn, relay=2) == {}, "only its leader can give a part away"
        await relay_sql.deregister_relay(conn, SCHEMA, relay=2)
        await relay_sql.release_parts(conn, SCHEMA, relay=1, parts=[part])
        assert part in await lead(conn, relay=1)
        await relay_sql.confirm_events(conn, SCHEMA, relay=1, events=[former], keep=False, keep_payload=False)
        refused = [(*former, "no")]
        await relay_sql.refuse_events(conn, SCHEMA, relay=1, events=refused, max_attempts=1, base_s=1, cap_s=1)
    assert db.rows("select id, attempts from supervisor.outbox") == [(only, 0)]
