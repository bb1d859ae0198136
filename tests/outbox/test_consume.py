"""The consume role with every broker: each event becomes one job, whatever is delivered twice; poison is kept aside."""

import json
from collections.abc import Callable

import aio_pika
import nats as nats_client
import pytest
from cryptography.fernet import Fernet

from supervisor import NewEvent, publish, publish_many
from supervisor.outbox.brokers import nats_subscriber
from supervisor.outbox.event_jobs import matches
from supervisor.outbox.process import make_subscriber
from supervisor.settings import Settings
from tests.support.arrivals import ground
from tests.support.brokers import Broker, Kafka, Nats, Rabbit
from tests.support.database import Database
from tests.support.relay import Role, impatient
from tests.support.waiting import wait_until_async

Starter = Callable[..., Role]


@pytest.mark.parametrize("broker", ["nats", "rabbit", pytest.param("kafka", marks=pytest.mark.slow)], indirect=True)
async def test_each_event_becomes_one_job_though_the_consumer_is_killed(
    db: Database, broker: Broker, name: str, role: Starter
) -> None:
    """End to end, with a SIGKILL of the consumer in the middle: by count, and with the event in the job's headers."""
    place = ground(broker, name)
    await place.open()
    conn = db.connect()
    given = publish(conn, place.topic, {"n": -1}, key="k", headers={"traceparent": "00-a-b-01"})
    publish_many(conn, [NewEvent(place.topic, {"n": n}) for n in range(400)])
    role("relay", outbox_url=place.url)
    settings = {"consume_url": place.url, "consume": f"{place.topic}=order.created", "consumer": f"c-{name}"}
    soon = impatient({"brokers.nats_subscriber._ACK_WAIT_S": 2.0})  # until NATS delivers a message again
    first = role("consume", **settings, outbox_batch=20, env=soon)
    db.wait_for("select count(*) > 50 from supervisor.job", True, 40)
    if isinstance(broker, Kafka):
        first.stop()  # a member that dies is in the group for as long as its session, and with this server for good
    else:
        first.kill9()
    second = role("consume", **settings, env=soon)
    second.wait_event("broker.connected", 30)
    db.wait_for("select count(*)::int from supervisor.job", 401, 60)
    assert db.value("select count(distinct payload ->> 'n')::int from supervisor.job") == 401
    kind, payload, headers = db.rows(
        "select kind, payload, headers from supervisor.job where payload ->> 'n' = '-1'"
    )[0]  # fmt: skip
    assert (kind, payload, headers["traceparent"]) == ("order.created", {"n": -1}, "00-a-b-01")
    event = headers["event"]
    assert (event["id"], event["topic"], event["key"], event["type"]) == (
        str(given.event_id), place.topic, "k", place.topic,
    )  # fmt: skip
    assert db.value("select count(*)::int from supervisor.inbox where consumer = %s", [f"c-{name}"]) == 401
    assert second.stop() == 0


async def test_a_broker_delivers_an_event_again_unless_it_was_acknowledged(
    db: Database, broker: Broker, name: str, role: Starter, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(nats_subscriber, "_ACK_WAIT_S", 3.0)
    place = ground(broker, name)
    await place.open()
    role("relay", outbox_url=place.url)
    settings = Settings.load(consume_url=place.url, consume=f"{place.topic}=k", consumer=f"c-{name}")

    async def first_received(*, acknowledge: bool) -> str:
        subscriber = make_subscriber(settings)
        await subscriber.connect()
        try:
            [delivery] = await wait_until_async(lambda: subscriber.receive(1, 0.5), 60)
            if acknowledge:
                await subscriber.ack([delivery])
            return delivery.event_id
        finally:
            await subscriber.close()

    first = str(publish(db.connect(), place.topic, key="k").event_id)
    assert await first_received(acknowledge=False) == first
    assert await first_received(acknowledge=True) == first
    second = str(publish(db.connect(), place.topic, key="k").event_id)
    assert await first_received(acknowledge=True) == second


@pytest.mark.slow
async def test_an_event_published_twice_is_one_job(db: Database, nats: Nats, name: str, role: Starter) -> None:
    """Two rows of one event id, as after a relay's death."""
    place = ground(nats, name)
    await place.open()
    conn = db.connect()
    first = publish(conn, place.topic, {"n": 1})
    role("relay", outbox_url=place.url)
    db.wait_for("select count(*)::int from supervisor.outbox", 0, 30)
    publish(conn, place.topic, {"n": 1}, event_id=first.event_id)
    last = publish(conn, place.topic, {"n": 2})
    role("consume", consume_url=place.url, consume=f"{place.topic}=k", consumer=f"c-{name}")
    db.wait_for("select count(*)::int from supervisor.inbox where event_id = %s", 1, 40, [str(last.event_id)])
    db.wait_for("select count(*)::int from supervisor.job", 2)


@pytest.mark.slow
async def test_with_the_option_the_key_of_an_event_is_the_ordering_key_of_its_job(
    db: Database, broker: Broker, name: str, role: Starter
) -> None:
    place = ground(broker, name)
    await place.open()
    keys = ["order-7", "{n}", None] * 10
    publish_many(db.connect(), [NewEvent(place.topic, {"n": n}, key=key) for n, key in enumerate(keys)])
    role("relay", outbox_url=place.url)
    role("consume", consume_url=place.url, consume=f"{place.topic}=k", consumer=f"c-{name}", consume_in_order=True)
    db.wait_for("select count(*)::int from supervisor.job", len(keys), 60)
    by_key = dict(
        db.rows("select ordering_key, array_agg((payload ->> 'n')::int order by id) from supervisor.jobs group by 1")
    )
    assert by_key.pop("order-7") == list(range(0, 30, 3))
    assert sorted(by_key.pop(None)) == list(range(2, 30, 3))
    assert list(by_key.values()) == [list(range(1, 30, 3))]


async def test_in_order_no_event_of_nats_overtakes_one_that_is_not_acknowledged(nats: Nats, name: str) -> None:
    client = await nats_client.connect(nats.url)
    js = client.jetstream()
    await js.add_stream(name=name, subjects=[name])
    given = {"consume_url": nats.url, "consume": f"{name}=k", "consumer": "c"}
    earlier = make_subscriber(Settings.load(**given))  # the option must also change a consumer that exists
    await earlier.connect()
    await earlier.close()
    for n in range(2):
        await js.publish(name, json.dumps({"n": n}).encode())
    subscriber = make_subscriber(Settings.load(**given, consume_in_order=True))
    await subscriber.connect()
    [first] = await subscriber.receive(10, 10)
    assert await subscriber.receive(10, 0.2) == []
    await subscriber.ack([first])
    assert [one.body for one in await subscriber.receive(10, 10)] == [b'{"n": 1}']
    await subscriber.close()
    await client.close()


@pytest.mark.slow
async def test_events_fill_the_keys_of_their_jobs_before_they_are_encrypted(
    db: Database, nats: Nats, name: str, role: Starter
) -> None:
    place = ground(nats, name)
    await place.open()
    declared = {"unique_key": "t:{tenant}", "arguments": {"tenant": {}}}
    db.execute("insert into supervisor.handler values ('k', %s)", [json.dumps(declared)])
    publish_many(db.connect(), [NewEvent(place.topic, payload) for payload in ({"tenant": 1}, {}, {"tenant": 2})])
    role("relay", outbox_url=place.url)
    key = Fernet.generate_key().decode()
    role("consume", consume_url=place.url, consume=f"{place.topic}=k", consumer=f"c-{name}", payload_keys=key)
    db.wait_for("select count(*)::int from supervisor.inbox", 3, 40)
    jobs = db.rows("select unique_key, payload ? 'encrypted' from supervisor.job order by 1")
    assert jobs == [("t:1", True), ("t:2", True)]
    assert "{tenant} cannot be filled" in db.value("select reason from supervisor.inbox_parked")


@pytest.mark.slow
async def test_two_producers_may_both_count_their_events_from_one(
    db: Database, nats: Nats, name: str, role: Starter
) -> None:
    """In CloudEvents, the source and the id together identify an event."""
    client = await nats_client.connect(nats.url)
    js = client.jetstream()
    await js.add_stream(name=name, subjects=[name])
    for source in ("/shop", "/till", "/shop"):
        await js.publish(name, json.dumps({"from": source}).encode(), headers={"ce-id": "1", "ce-source": source})
    envelope = {"specversion": "1.0", "id": "1", "source": "/scale", "type": "t", "data": {"from": "/scale"}}
    await js.publish(name, json.dumps(envelope).encode())
    await js.publish(name, b'{"from": "last"}')
    role("consume", consume_url=nats.url, consume=f"{name}=k", consumer=f"c-{name}")
    db.wait_for("select count(*)::int from supervisor.job where payload ->> 'from' = 'last'", 1, 40)
    assert db.rows("select payload ->> 'from' from supervisor.job order by id") == [
        ("/shop",), ("/till",), ("/scale",), ("last",),
    ]  # fmt: skip
    await client.close()


@pytest.mark.slow
async def test_poison_is_parked_and_not_delivered_again(db: Database, nats: Nats, name: str, role: Starter) -> None:
    """Not JSON, no object, NUL in a text, headers too large: each is in a table with its reason, and acknowledged."""
    client = await nats_client.connect(nats.url)
    js = client.jetstream()
    await js.add_stream(name=name, subjects=[f"{name}.>"])
    poison: list[tuple[str, bytes, dict[str, str] | None]] = [
        (f"{name}.a", b"\xff\xfe", None),
        (f"{name}.a", b"{not json", None),
        (f"{name}.a", b"[1]", None),
        (f"{name}.a", b'{"a": "\\u0000"}', {"ce-id": "nul"}),
        (f"{name}.a", b"{}", {"big": '"' * 40_000}),
        (f"{name}.a", b'{"specversion": "1.0"}', {"content-type": "application/cloudevents+json", "ce-id": "no-data"}),
    ]
    for subject, body, headers in poison:
        await js.publish(subject, body, headers=headers)
    structured = {"specversion": "1.0", "id": "s1", "type": "t", "source": "/s", "data": {"n": 1}}
    await js.publish(
        f"{name}.a", json.dumps(structured).encode(), headers={"content-type": "application/cloudevents+json"}
    )
    await js.publish(f"{name}.a", b'{"n": 2}')
    consumer = role("consume", consume_url=nats.url, consume=f"{name}.*=k", consumer=f"c-{name}")
    db.wait_for("select count(*)::int from supervisor.job", 2, 20)
    db.wait_for("select count(*)::int from supervisor.inbox_parked", len(poison))
    rows = db.rows("select event_id, reason, body from supervisor.inbox_parked order by id")
    assert [row[2] for row in rows] == [body for _, body, _ in poison]
    assert rows[0][0].startswith(f"{name}:1@20")
    assert rows[3][:2] == ("nul", "payload.a: holds a NUL character, which PostgreSQL cannot store")
    assert all(row[1].startswith(("payload", "headers")) for row in rows)
    events = {row[0] for row in db.rows("select headers -> 'event' ->> 'id' from supervisor.job")}
    assert events == {"s1", None}

    async def unacknowledged() -> int:
        [info] = await js.consumers_info(name)
        return int(info.num_ack_pending or 0) + int(info.num_pending or 0)

    assert consumer.stop() == 0
    assert await unacknowledged() == 0
    await client.close()


@pytest.mark.slow
async def test_poison_that_comes_alone_is_parked_too(db: Database, nats: Nats, name: str, role: Starter) -> None:
    """Only the database refuses this event, because of a constraint that the user has added."""
    db.execute("alter table supervisor.job add constraint no_nine check (payload ->> 'n' <> '9')")
    client = await nats_client.connect(nats.url)
    js = client.jetstream()
    await js.add_stream(name=name, subjects=[name])
    consumer = role("consume", consume_url=nats.url, consume=f"{name}=k", consumer=f"c-{name}")
    consumer.wait_event("broker.connected", 30)
    await js.publish(name, b'{"n": 9}', headers={"ce-id": "nine"})
    db.wait_for("select event_id from supervisor.inbox_parked where reason like '%no_nine%'", "nine", 20)
    await js.publish(name, b'{"n": 1}')
    db.wait_for("select count(*)::int from supervisor.job", 1, 20)
    # What is no event's fault parks none, and is waited out.
    db.execute("alter table supervisor.inbox rename to elsewhere")
    await js.publish(name, b'{"n": 2}')
    consumer.wait_event("consumer.database_away", 20)
    db.execute("alter table supervisor.elsewhere rename to inbox")
    db.wait_for("select count(*)::int from supervisor.job", 2, 20)
    assert db.value("select count(*)::int from supervisor.inbox_parked") == 1
    assert consumer.stop() == 0
    await client.close()


@pytest.mark.slow
async def test_a_consumer_of_an_exchange_has_a_queue_of_its_own(
    db: Database, rabbit_server: Rabbit, name: str, role: Starter
) -> None:
    rabbit_server.start()
    url = f"{rabbit_server.url}?exchange=ex-{name}"
    consumer = role("consume", consume_url=url, consume="orders.*=order,pay.#=payment", consumer=f"c-{name}")
    consumer.wait_event("broker.connected", 30)
    connection = await aio_pika.connect(rabbit_server.url)
    async with connection:
        exchange = await (await connection.channel()).get_exchange(f"ex-{name}")
        for key in ("orders.created", "pay.a.b", "other"):
            await exchange.publish(aio_pika.Message(b"{}", message_id=key), key, mandatory=False)
    db.wait_for("select count(*)::int from supervisor.job", 2, 20)
    assert db.rows("select kind from supervisor.job order by 1") == [("order",), ("payment",)]
    publish(db.connect(), "orders.paid")
    role("relay", outbox_url=url)
    db.wait_for("select count(*)::int from supervisor.job", 3, 20)


async def test_while_the_database_is_down_nothing_is_acknowledged(
    db: Database, nats: Nats, name: str, role: Starter
) -> None:
    client = await nats_client.connect(nats.url)
    js = client.jetstream()
    await js.add_stream(name=name, subjects=[name])
    consumer = role("consume", consume_url=nats.url, consume=f"{name}=k", consumer=f"c-{name}")
    await js.publish(name, b'{"n": 0}')
    db.wait_for("select count(*)::int from supervisor.job", 1, 20)
    db.server.stop("immediate")
    for n in range(1, 100):
        await js.publish(name, json.dumps({"n": n}).encode())
    consumer.wait_event("consumer.database_away", 20)
    [info] = await js.consumers_info(name)
    assert info.num_ack_pending > 0
    assert info.num_ack_pending + info.num_pending >= 99, "the first event may have been stored without a reply"
    db.server.start()
    db.wait_for("select count(*)::int from supervisor.job", 100, 30)
    await client.close()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("pattern", "topic", "expected"),
    [
        ("a.b", "a.b", True), ("a.b", "a.c", False), ("a.*", "a.b", True), ("a.*", "a.b.c", False), ("a.*", "a", False),
        ("a.>", "a.b.c", True), ("a.>", "a", False), (">", "a", True), ("a.#", "a", True), ("a.#", "a.b.c", True),
        ("#.z", "a.b.z", True), ("#.z", "z", True), ("#.z", "z.a", False), ("*.b", "a.b", True),
        ("a.#.#", "a", True), ("a.#.*", "a", False), ("a.#.b.#", "a.b", True), ("a.#.", "a", False),
    ],
)  # fmt: skip
def test_patterns_of_topics(pattern: str, topic: str, expected: bool) -> None:
    assert matches(pattern, topic) is expected
