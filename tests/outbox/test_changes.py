"""Planned changes of topics, patterns and secrets lose no event and repeat none."""

import asyncio
import json
import logging
from functools import partial

import aio_pika
import nats as nats_client
import pytest
from confluent_kafka import Producer

from bench.tools.ports import free_port
from supervisor.outbox.consumer import Consumer
from supervisor.outbox.driver import Delivery
from supervisor.outbox.process import make_subscriber
from supervisor.settings import Settings
from tests.doctor.conftest import run_command
from tests.support import logins
from tests.support.arrivals import ground
from tests.support.brokers import Nats

JOBS = "select count(*) from supervisor.job"
PARKED = "select count(*) from supervisor.inbox_parked"
NUMBERS = "select coalesce(array_agg((payload ->> 'n')::int order by id), '{}') from supervisor.job"


def publish(db, topic, first, last):
    db.execute(
        "select supervisor.publish(%s, jsonb_build_object('n', n)) from generate_series(%s::int, %s::int) n",
        [topic, first, last],
    )


async def add_stream(url, name):
    async with await nats_client.connect(url) as client:
        await client.jetstream().add_stream(name=name, subjects=[f"{name}.>"])


@pytest.mark.parametrize("broker", ["nats", "rabbit"], indirect=True)
async def test_a_rolling_deploy_that_adds_a_topic_makes_one_job_for_each_event(db, broker, name, role):
    url = broker.url
    if isinstance(broker, Nats):
        await add_stream(url, name)
    else:
        url += f"?exchange={name}"
    role("relay", outbox_url=url)
    consume = partial(role, "consume", consume_url=url, consumer=name)
    old = consume(consume=f"{name}.created=invoice")
    old.wait_event("broker.connected")
    publish(db, f"{name}.created", 1, 200)
    for new in [consume(consume=f"{name}.created=invoice,{name}.cancelled=refund") for _ in range(2)]:
        new.wait_event("broker.connected")
    publish(db, f"{name}.cancelled", 201, 400)
    db.wait_for(JOBS, 400, 90)
    assert old.stop() == 0
    assert bool(old.events("event.parked")) != isinstance(broker, Nats)
    assert (sorted(db.value(NUMBERS)), db.value(PARKED)) == (list(range(1, 401)), 0)


async def test_a_changed_nats_pattern_repeats_nothing_that_the_inbox_has_forgotten(db, nats, name, role):
    await add_stream(nats.url, name)
    role("relay", outbox_url=nats.url)
    publish(db, f"{name}.paid", 0, 0)
    for turn, pattern in enumerate(["created", ">", "created"]):
        publish(db, f"{name}.created", 20 * turn + 1, 20 * turn + 20)
        consumer = role("consume", consume_url=nats.url, consumer=name, consume=f"{name}.{pattern}=invoice")
        db.wait_for("select count(distinct payload) from supervisor.job", 20 * turn + 20 + bool(turn), 60)
        assert consumer.stop() == 0
        db.execute("delete from supervisor.inbox")
    assert sorted(db.value(NUMBERS)) == list(range(61))


@pytest.fixture
def start(db):
    """Start a consumer without a broker. The result stores a batch of (topic, key, number)."""
    consumers = []

    async def start(topics):
        settings = Settings.load(consume_url="nats://127.0.0.1", consume=topics, consumer="c", consume_in_order=True)
        consumers.append(consumer := Consumer(settings, db.conninfo, None))
        await consumer._link.call(consumer._subscriptions.begin)

        async def store(*events):
            deliveries = [
                Delivery(topic, json.dumps({"n": n}).encode(), {"region": "eu"}, {"type": "own"}, None, key, str(n))
                for topic, key, n in events
            ]
            await consumer._store(deliveries, asyncio.Event())

        return store

    yield start
    for consumer in consumers:
        asyncio.run(consumer._link.close())


async def test_older_and_overtaken_events_wait_for_the_command(db, start):
    old = await start("a=k")
    await old(("b", "older", 1))
    await start("a=k,b=k")
    await old(("b", "same batch", 2), ("a", "same batch", 3), ("b", "later batch", 4), ("b", "in order", 5))
    await old(("a", "later batch", 6))
    restarted = await start("a=k,b=k")
    await restarted(("a", "older", 7), ("a", "same batch", 8), ("a", "later batch", 9), ("a", "in order", 10))
    assert db.value(NUMBERS) == [3, 6, 5, 7, 8, 9, 10]
    headers = db.value("select headers from supervisor.job where payload ->> 'n' = '5'")
    assert headers == {"type": "own", "event": {"topic": "b", "key": "in order", "region": "eu"}}

    def replay(options):
        variables = {
            "CONSUME_URL": "nats://127.0.0.1",
            "CONSUME": "a=k,b=k",
            "CONSUMER": "c",
            "CONSUME_IN_ORDER": "1",
            "DATABASE_URL": db.conninfo,
        }
        env = logins.as_documented(
            {f"SUPERVISOR_{name}": text for name, text in variables.items()}, ["inbox", "replay"]
        )
        return run_command(f"supervisor inbox replay --all {options}", db.conninfo, **env)

    await old(("unknown", None, 11))
    preview = replay("--dry-run")
    assert "3 would be replayed, of which 3 may run after" in preview.stdout, preview.stderr
    assert db.value(PARKED) == 4
    assert json.loads(replay("--yes --json --topic b").stdout)["topics"] == {"b": 3}
    assert replay("--yes").returncode == 1
    assert db.value(NUMBERS)[7:] == [1, 2, 4]


async def test_a_topic_that_was_removed_begins_a_new_subscription(db, start):
    await start("a=k,b=k")
    await (await start("a=k"))(("b", "key", 1))
    await (await start("a=k,b=k"))(("b", "key", 2))
    assert db.value(NUMBERS) == [2]


async def test_a_message_gets_the_kind_of_its_queue_unless_its_routing_key_has_one(db, rabbit_server, name, role):
    rabbit_server.start()
    async with await aio_pika.connect(rabbit_server.url) as connection:
        channel = await connection.channel()
        exchange = await channel.declare_exchange(name, "fanout")
        await (await channel.declare_queue(name, durable=True)).bind(exchange)
        for routing_key in ("orders.created", f"{name}.listed"):
            await exchange.publish(aio_pika.Message(b"{}"), routing_key)
    role("consume", consume_url=rabbit_server.url, consume=f"{name}=of_queue,{name}.listed=of_key", consumer="c")
    db.wait_for("select array_agg(kind order by id) from supervisor.job", ["of_queue", "of_key"], 60)


async def test_a_relay_that_cannot_connect_leaves_its_share_to_one_that_can(db, nats, name, role):
    await (place := ground(nats, name)).open()
    port = free_port()
    cut_off = role("relay", outbox_url=f"nats://127.0.0.1:{port}")
    assert f"127.0.0.1:{port}: " in cut_off.wait_event("broker.unreachable")["reason"]
    publish(db, name, 1, 200)
    role("relay", outbox_url=nats.url)
    db.wait_for("select count(*) from supervisor.outbox", 0, 60)
    assert len(await place.arrived()) == 200


async def test_a_rotated_password_of_the_broker_needs_no_restart(db, name, service, tmp_path):
    server, secret = Nats(tmp_path), tmp_path / "url"

    def rotate(password):
        server._more = f"authorization {{ user: shop, password: {password} }}"
        server.start()
        secret.write_text(f"nats://shop:{password}@127.0.0.1:{server.port}")

    rotate("first-secret")
    try:
        await add_stream(secret.read_text(), name)
        supervisor = service(
            processes=1, outbox_url_file=secret, consume_url_file=secret, consume=f"{name}.a=k", consumer="c"
        )
        publish(db, f"{name}.a", 1, 50)
        db.wait_for(JOBS, 50, 60)
        server.stop()
        publish(db, f"{name}.a", 51, 100)
        rotate("second-secret")
        db.wait_for(JOBS, 100, 60)
        assert "second-secret" not in str(supervisor.log)
    finally:
        server.stop()


async def test_compressed_kafka_records_are_read():
    cluster = Producer({"test.mock.num.brokers": 1}, logger=logging.getLogger("mock"))
    [address] = [f"{broker.host}:{broker.port}" for broker in cluster.list_topics(timeout=30).brokers.values()]
    codecs, received = ["lz4", "snappy", "zstd"], []
    for codec in codecs:
        producer = Producer({"bootstrap.servers": address, "compression.type": codec, "log_level": 0})
        producer.produce("orders", codec * 500, partition=0)
        assert producer.flush(30) == 0
    subscriber = make_subscriber(Settings.load(consume_url=f"kafka://{address}", consume="orders=k", consumer="c"))
    await subscriber.connect()
    try:
        async with asyncio.timeout(60):
            while len(received) < len(codecs):
                received += await subscriber.receive(10, 0.5)
    finally:
        await subscriber.close()
    assert [delivery.body.decode() for delivery in received] == [codec * 500 for codec in codecs]


def test_events_copied_from_another_server_are_not_read_again_and_again(db):
    publish(db, "topic", 1, 3)
    db.execute("update supervisor.outbox set xid = '4000000000'")
    late = """select count(id) from supervisor.read_outbox(
        '{1,2,3}', '{3,3,3}', 10, 10, '{}', pg_snapshot_xmax(pg_current_snapshot()), 10)"""
    assert db.value(late) == 0
