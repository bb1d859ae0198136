"""A full stream, account or queue is an outage of its topic: its events wait, none is charged, other topics go on."""

from collections.abc import Callable

import aio_pika
import nats as nats_client
from nats.js.api import DiscardPolicy, StreamConfig

from supervisor import NewEvent, publish_many
from supervisor.outbox.closed_topics import ClosedTopics
from tests.support.brokers import Nats, Rabbit
from tests.support.database import Database
from tests.support.relay import Role
from tests.support.waiting import wait_until

Starter = Callable[..., Role]
ROOM = 3


async def test_events_for_a_full_stream_wait_until_there_is_room(
    db: Database, nats: Nats, name: str, role: Starter
) -> None:
    client = await nats_client.connect(nats.url)
    js = client.jetstream()
    full = StreamConfig(name=f"{name}-full", subjects=[f"{name}.full"], max_msgs=ROOM, discard=DiscardPolicy.NEW)
    await js.add_stream(full)
    await js.add_stream(name=f"{name}-other", subjects=[f"{name}.other"])
    publish_many(
        db.connect(), [NewEvent(f"{name}.full", {"n": n}, key=f"k{n % 2}" if n % 3 else None) for n in range(20)]
    )
    relay = role("relay", outbox_url=nats.url, outbox_max_attempts=1, health_port="auto")
    relay.wait_event("topic.full")
    publish_many(db.connect(), [NewEvent(f"{name}.other", {"n": n}) for n in range(50)])
    db.wait_for("select count(*)::int from supervisor.outbox where topic like '%%.other'", 0, 30)
    assert db.rows("select count(*)::int, max(attempts) from supervisor.outbox") == [(20 - ROOM, 0)]
    assert wait_until(lambda: relay.ready()[1], what="/readyz says it") == [
        "the broker has no room for events of one topic"
    ]
    await js.update_stream(full.evolve(max_msgs=100))
    db.wait_for("select count(*)::int from supervisor.outbox", 0, 60)
    assert db.value("select count(*)::int from supervisor.outbox_parked") == 0
    assert (await js.stream_info(f"{name}-full")).state.messages == 20
    assert relay.ready() == (True, [])
    await client.close()


async def test_events_that_a_full_queue_refuses_wait_until_there_is_room(
    db: Database, rabbit_server: Rabbit, name: str, role: Starter
) -> None:
    rabbit_server.start()
    connection = await aio_pika.connect(rabbit_server.url)
    async with connection:
        channel = await connection.channel()
        limits = {"x-max-length": ROOM, "x-overflow": "reject-publish"}
        full = await channel.declare_queue(f"{name}-full", durable=True, arguments=limits)
        await channel.declare_queue(f"{name}-other", durable=True)
        publish_many(db.connect(), [NewEvent(f"{name}-full", {"n": n}) for n in range(12)])
        relay = role("relay", outbox_url=rabbit_server.url, outbox_max_attempts=1)
        relay.wait_event("topic.full")
        publish_many(db.connect(), [NewEvent(f"{name}-other", {"n": n}) for n in range(50)])
        db.wait_for("select count(*)::int from supervisor.outbox where topic like '%%-other'", 0, 30)
        taken: set[bytes] = set()
        async with full.iterator(no_ack=True, timeout=60) as messages:
            async for message in messages:
                taken.add(message.body)
                if len(taken) == 12:
                    break
    db.wait_for("select count(*)::int from supervisor.outbox", 0, 30)
    assert db.value("select count(*)::int from supervisor.outbox_parked") == 0


def test_one_event_at_a_time_finds_out_whether_a_topic_has_room_again() -> None:
    now = 0.0
    closed = ClosedTopics(now=lambda: now)
    assert closed.close("a", "full") >= 0.5
    assert closed.close("a", "full") >= 0.5, "one that was on its way lengthens nothing"
    assert closed.wait_s("a") > 0
    assert closed.wait_s("b") == 0
    waits = []
    for _ in range(8):
        now += 20
        assert closed.wait_s("a") == 0
        assert closed.wait_s("a") > 0, "a second one was sent before the first came back"
        waits.append(closed.close("a", "still full"))
    assert waits[0] >= 1
    assert 15 <= waits[-1] <= 18
    assert (closed.count(), closed.reason()) == (1, "a: still full")
    closed.open("a")
    assert not closed
    closed.close("a", "full")
    now += 100
    assert closed.count() == 0, "nobody sends to it any more"
