"""The relay's sender and its lease, in virtual time: what counts as confirmed, what as refused, and what waits."""

import asyncio
import contextlib
import time

import pytest

from supervisor.errors import DatabaseUnavailable
from supervisor.outbox.event import BrokerDown, Event, EventRefused, TopicDown
from supervisor.outbox.event_buffer import EventBuffer
from supervisor.outbox.leadership import Leadership
from supervisor.outbox.queries import relay as relay_sql
from supervisor.outbox.sender import Sender
from supervisor.settings import Settings
from tests.support.virtual_time import in_virtual_time, running

TIMEOUT_S = 10.0
LEASE_S = 90.0


def event(event_id, key=None, part=0):
    return Event(event_id, part, "t", key, str(event_id), b"{}", "{}", 0.0, 0)


class Broker:
    """A sender with its buffer, and a broker that answers when the test says so."""

    def __init__(self, *events):
        self.sent, self.confirmed, self.refused = [], [], []
        self.answers = {}
        self.reachable = True
        self.buffer = EventBuffer(hold=True)
        self.buffer.add_part(0, 1, -1)
        for one in events:
            self.buffer.add(one, 0.0)
        self.sender = Sender(
            self,
            Settings(publish_timeout_s=TIMEOUT_S),
            self.buffer,
            on_confirmed=lambda one: self.confirmed.append(one.id),
            on_refused=lambda one, reason: self.refused.append(one.id),
            on_ended=self.send,
            on_connected=self.send,
            on_disconnected=lambda: None,
        )

    def send(self):
        self.sender.send()

    def sending(self):
        return running(self.sender.keep_connected(), self.sender.cancel_unanswered())

    async def answer(self, event_id, error=None):
        await asyncio.sleep(0.01)
        answer = self.answers.pop(event_id)
        if error:
            answer.set_exception(error)
        else:
            answer.set_result(None)
        await asyncio.sleep(0.01)

    async def connect(self):
        if not self.reachable:
            raise BrokerDown("connection refused")

    async def publish(self, one):
        self.sent.append(one.id)
        self.answers[one.id] = asyncio.get_running_loop().create_future()
        await self.answers[one.id]

    async def close(self):
        pass


@in_virtual_time
async def test_the_next_event_of_a_key_is_sent_when_the_broker_has_confirmed_the_one_before():
    broker = Broker(event(1, "a"), event(2, "a"), event(3, "b"))
    async with broker.sending():
        await broker.answer(3)
        assert (broker.sent, broker.confirmed) == ([1, 3], [3])
        await broker.answer(1)
        assert (broker.sent, broker.confirmed, broker.refused) == ([1, 3, 2], [3, 1], [])


@pytest.mark.parametrize("error", [EventRefused("too large"), ValueError("a bug in the driver"), TopicDown("full")])
@in_virtual_time
async def test_a_rejected_event_holds_back_its_key_and_uses_an_attempt_unless_its_topic_is_full(error):
    broker = Broker(event(1, "a"), event(2, "a"))
    async with broker.sending():
        await broker.answer(1, error)
    assert (broker.sent, broker.confirmed) == ([1], [])
    assert broker.refused == ([] if isinstance(error, TopicDown) else [1])
    assert broker.sender.connected


@pytest.mark.parametrize("outage", [BrokerDown("reset"), TimeoutError("no answer"), "silence"])
@in_virtual_time
async def test_after_an_outage_an_unconfirmed_event_is_sent_again_first_and_has_used_no_attempt(outage):
    broker = Broker(event(1, "a"), event(2, "a"))
    async with broker.sending():
        await asyncio.sleep(1)
        broker.reachable = False
        if outage != "silence":
            await broker.answer(1, outage)
        await asyncio.sleep(6 * TIMEOUT_S)
        assert (broker.sent, broker.sender.connected) == ([1], False)
        broker.reachable = True
        await asyncio.sleep(6)
        assert (broker.sent, broker.confirmed, broker.refused) == ([1, 1], [], [])
        await broker.answer(1)
        assert broker.sent == [1, 1, 2]


@in_virtual_time
async def test_an_event_without_an_answer_is_refused_if_a_later_one_was_confirmed():
    broker = Broker(event(1, "a"), event(2, "b"), event(3, "b"))
    async with broker.sending():
        await broker.answer(2)
        await broker.answer(3)
        await asyncio.sleep(1.1 * TIMEOUT_S)
    assert (broker.refused, broker.sender.connected) == ([1], True)


@in_virtual_time
async def test_closing_ends_although_the_client_drops_a_cancellation():
    broker = Broker(event(1))
    publish = broker.publish

    async def stubborn(one):
        with contextlib.suppress(asyncio.CancelledError):
            await publish(one)
        await publish(one)

    broker.publish = stubborn
    async with broker.sending():
        await asyncio.sleep(1)
    closing = asyncio.create_task(broker.sender.close())
    assert (await asyncio.wait([closing], timeout=60))[0] == {closing}
    assert (broker.sent, broker.confirmed) == ([1, 1], [])


class Lead:
    """A relay's leadership, and a database that gives it the parts in `tokens`."""

    def __init__(self, monkeypatch):
        self.tokens, self.share, self.parked = {0: 1, 1: 1}, 64, []
        self.reply_s, self.reachable = 0.0, True
        self.unsent, self.given = set(), []
        for name in ("lead_parts", "held_keys", "release_parts"):
            monkeypatch.setattr(relay_sql, name, getattr(self, name))
        self.buffer = EventBuffer(hold=True)
        self.leadership = Leadership(
            self,
            Settings(outbox_lease_s=LEASE_S),
            self.buffer,
            broker="b",
            on_change=lambda: None,
            has_unfinished_events=self.unsent.__contains__,
            detail=dict,
        )

    async def call(self, work):
        if not self.reachable:
            raise DatabaseUnavailable("connection refused", unsure=False)
        return await work(None)

    async def lead_parts(self, conn, schema, **_):
        await asyncio.sleep(self.reply_s)
        return [relay_sql.Lead(part, token, 7, self.share, LEASE_S) for part, token in self.tokens.items()]

    async def held_keys(self, conn, schema, *, parts):
        return self.parked

    async def release_parts(self, conn, schema, *, relay, parts):
        self.given += parts


@in_virtual_time
async def test_a_relay_that_cannot_renew_stops_leading_before_its_lease_ends_counted_from_the_request(monkeypatch):
    lead, began = Lead(monkeypatch), time.monotonic()
    lead.reply_s = 20
    async with running(lead.leadership.run()):
        await asyncio.sleep(21)
        assert (lead.leadership.has_valid_lease, set(lead.buffer.parts)) == (True, {0, 1})
        lead.reachable = False
        await asyncio.sleep(began + 0.9 * LEASE_S - time.monotonic())
        assert not lead.leadership.has_valid_lease
        await asyncio.sleep(LEASE_S / 3)
        assert lead.buffer.parts == {}


@in_virtual_time
async def test_a_part_that_another_relay_has_led_meanwhile_is_read_again_with_its_held_keys(monkeypatch):
    lead = Lead(monkeypatch)
    await lead.leadership.renew()
    lead.buffer.add(event(8, part=0), 0.0)
    lead.buffer.add(event(9, part=1), 0.0)
    lead.tokens, lead.parked = {0: 3}, [(0, "parked")]
    await lead.leadership.renew()
    [part] = lead.buffer.parts.values()
    assert (part.token, part.last_read_id, part.held) == (3, 6, {"parked"})
    assert lead.buffer.take() is None


@in_virtual_time
async def test_a_part_is_given_to_another_relay_only_when_none_of_its_events_is_in_flight(monkeypatch):
    lead = Lead(monkeypatch)
    await lead.leadership.renew()
    lead.buffer.add(event(8, part=0), 0.0)
    lead.unsent.add(0)
    lead.share = 0
    await lead.leadership.renew()
    assert lead.given == [1]
    assert lead.buffer.take() is None, "no further event of the part is sent"
    del lead.tokens[1]
    lead.unsent.clear()
    await lead.leadership.renew()
    assert (lead.given, lead.buffer.parts) == ([1, 0], {})


@in_virtual_time
async def test_a_broker_that_connects_but_confirms_nothing_is_reported_until_it_does():
    broker = Broker(event(1), event(2))
    async with broker.sending():
        await asyncio.sleep(1.5 * TIMEOUT_S)
        assert broker.sender.connected
        assert "no confirmation" in broker.sender.stall_reason
        await broker.answer(1)
        assert broker.sender.stall_reason is None
