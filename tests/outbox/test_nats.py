"""NATS as it is run: users with few rights, TLS, deleted streams and consumers, topics over several streams."""

import asyncio
import json
import os
import socket
import subprocess
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import ExitStack, asynccontextmanager
from pathlib import Path

import nats as nats_client
import pytest
from nats.aio.client import Client

from supervisor import NewEvent, publish
from supervisor.core.model.new_event import RESERVED_RULE
from supervisor.errors import InvalidEvent
from supervisor.outbox.brokers import nats_subscriber
from supervisor.outbox.brokers.nats import NatsPublisher
from supervisor.outbox.brokers.nats_connection import NatsConnection
from supervisor.outbox.brokers.nats_subscriber import NatsSubscriber
from supervisor.outbox.driver import Address, Delivery
from supervisor.outbox.event import BrokerDown, Event, EventRefused, TopicDown
from tests.support.brokers import Nats, program
from tests.support.database import Database
from tests.support.relay import Role, impatient

Starter = Callable[..., Role]
JOBS = "select count(*)::int from supervisor.job"


@asynccontextmanager
async def connected(url: str) -> AsyncIterator[Client]:
    client = await nats_client.connect(url)
    try:
        yield client
    finally:
        await client.close()


@pytest.fixture
def own_nats(tmp_path: Path) -> Iterator[Callable[[str], Nats]]:
    """A server of the test's own, with lines of configuration."""
    with ExitStack() as running:

        def start(more: str) -> Nats:
            made = Nats(tmp_path, more)
            running.callback(made.stop)
            made.start()
            return made

        yield start


def event(topic: str) -> Event:
    return Event(1, 0, topic, None, "e-1", b"{}", "{}", 0.0, 0)


async def received(subscriber: NatsSubscriber, count: int) -> list[Delivery]:
    found: list[Delivery] = []
    while len(found) < count:
        found += await subscriber.receive(10, 0.2)
    await subscriber.ack(found)
    return found


async def test_messages_of_a_stream_that_is_made_again_are_new(
    db: Database, nats: Nats, name: str, role: Starter
) -> None:
    """Without ids of their own they are known by their place, and places are counted from 1 again."""
    async with connected(nats.url) as client:
        js = client.jetstream()
        await js.add_stream(name=name, subjects=[name])
        soon = impatient({"brokers.nats_subscriber._LOOK_S": 1.0})
        role("consume", consume_url=nats.url, consume=f"{name}=k", consumer="c", env=soon).wait_event(
            "broker.connected"
        )
        for life in range(2):
            for number in range(3):
                await js.publish(name, json.dumps({"life": life, "n": number}).encode())
            db.wait_for(JOBS, 3 * (life + 1), 30)
            await js.delete_stream(name)
            await js.add_stream(name=name, subjects=[name])


async def test_a_deleted_consumer_is_made_again(nats: Nats, name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Older servers do not answer a pull from a deleted consumer."""
    monkeypatch.setattr(nats_subscriber, "_LOOK_S", 0.2)
    subscriber = NatsSubscriber(Address.parse(nats.url, "URL"), [name], "c")
    async with connected(nats.url) as client:
        js = client.jetstream()
        await js.add_stream(name=name, subjects=[name])
        await subscriber.connect()
        await js.publish(name, b"{}")
        [first] = await received(subscriber, 1)
        [consumer] = await js.consumers_info(name)
        await js.delete_consumer(name, consumer.name)
        await js.publish(name, b"{}")
        again = await received(subscriber, 2)
        assert again[0].event_id == first.event_id
        await subscriber.close()


async def test_a_topic_is_consumed_from_all_streams_that_take_it(
    nats: Nats, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This includes streams that are created later. A topic without a stream is reported and blocks no other."""
    monkeypatch.setattr(nats_subscriber, "_LOOK_S", 0.2)
    subscriber = NatsSubscriber(Address.parse(nats.url, "URL"), [f"{name}.>", f"none-{name}"], "c")
    async with connected(nats.url) as client:
        js = client.jetstream()
        for part in ("a", "b"):
            await js.add_stream(name=f"{name}-{part}", subjects=[f"{name}.{part}"])
            await js.publish(f"{name}.{part}", b"{}")
        await subscriber.connect()
        with pytest.raises(TopicDown, match=f"no stream captures the subject 'none-{name}'"):
            await subscriber.check()
        assert {one.topic for one in await received(subscriber, 2)} == {f"{name}.a", f"{name}.b"}
        await js.add_stream(name=f"{name}-c", subjects=[f"{name}.c", f"none-{name}"])
        await js.publish(f"{name}.c", b"{}")
        assert [one.topic for one in await received(subscriber, 1)] == [f"{name}.c"]
        await client.jetstream().publish(f"none-{name}", b"{}")
        assert [one.topic for one in await received(subscriber, 1)] == [f"none-{name}"]
        await subscriber.check()
        await subscriber.close()


async def test_a_topic_without_events_does_not_hold_up_a_busy_one(nats: Nats, name: str) -> None:
    subscriber = NatsSubscriber(Address.parse(nats.url, "URL"), [f"{name}.busy", f"{name}.idle"], "c")
    async with connected(nats.url) as client:
        await client.jetstream().add_stream(name=name, subjects=[f"{name}.>"])
        await client.jetstream().publish(f"{name}.busy", b"{}")
        await subscriber.connect()
        async with asyncio.timeout(30):
            assert len(await subscriber.receive(10, 3600)) == 1
        await subscriber.close()


async def test_attributes_are_encoded_in_headers_where_that_is_asked_for(nats: Nats, name: str) -> None:
    """The encoding follows the draft of the CloudEvents binding. Without the option, values are sent unchanged."""
    key = 'Zoë "x" 50% Euro%20'
    async with connected(nats.url) as client:
        await client.jetstream().add_stream(name=name, subjects=[name])
        wire = await client.subscribe(name)
        for option, sent in (("", key), ("?headers=encoded", "Zo%C3%AB%20%22x%22%2050%25%20Euro%2520")):
            address = Address.parse(nats.url + option, "URL")
            publisher, subscriber = NatsPublisher(address, "/s"), NatsSubscriber(address, [name], f"c{len(option)}")
            await publisher.connect()
            await publisher.publish(Event(1, 0, name, key, f"e{option}", b"{}", "{}", 0.0, 0))
            assert ((await wire.next_msg(20)).headers or {})["ce-partitionkey"] == sent
            await subscriber.connect()
            found = (await received(subscriber, 1 + bool(option)))[-1]
            assert (found.key, found.attributes["datacontenttype"]) == (key, "application/json")
            await publisher.close()
            await subscriber.close()


async def test_with_tls_in_the_url_nothing_is_sent_in_clear() -> None:
    """To a server that does not ask for TLS; the same address with nats:// sends the password."""
    heard: list[bytes] = []

    async def plain(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b'INFO {"server_id":"x","version":"2.9.0","max_payload":1048576,"auth_required":true}\r\n')
        heard.append(await reader.readline())
        writer.close()

    async with await asyncio.start_server(plain, "127.0.0.1", 0) as listening:
        port = listening.sockets[0].getsockname()[1]
        for scheme, user in (("tls", "admin:secret@"), ("tls", "token@"), ("tls", ""), ("nats", "admin:secret@")):
            publisher = NatsPublisher(Address.parse(f"{scheme}://{user}127.0.0.1:{port}", "URL"), "/s")
            with pytest.raises(BrokerDown) as refused:
                await publisher.connect()
            assert ("the server does not offer TLS" in str(refused.value)) is (scheme == "tls")
            await publisher.close()
    secrets = [b"secret" in line or b"token" in line for line in heard]
    assert secrets == [False, False, False, True]


async def test_tls_connects_where_the_server_offers_it(
    own_nats: Callable[[str], Nats], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    key, certificate = tmp_path / "key.pem", tmp_path / "cert.pem"
    words = "req -x509 -newkey ed25519 -nodes -days 2 -subj /CN=localhost -addext subjectAltName=IP:127.0.0.1"
    command = [program("openssl", "apt install openssl"), *words.split(), "-keyout", str(key), "-out", str(certificate)]
    subprocess.run(command, check=True, capture_output=True)
    secure = own_nats(
        f"tls {{ cert_file: '{certificate}', key_file: '{key}', timeout: 60 }}\n"
        "authorization { user: u, password: p, timeout: 60 }\n"
    )
    monkeypatch.setenv("SSL_CERT_FILE", os.devnull)  # loading the system's certificates takes a busy machine seconds
    address = Address.parse(secure.url.replace("nats://", "tls://u:p@"), "URL")
    with pytest.raises(BrokerDown, match="certificate verify failed"):
        await NatsPublisher(address, "/s").connect()
    monkeypatch.setenv("SSL_CERT_FILE", str(certificate))
    publisher = NatsPublisher(address, "/s")
    await publisher.connect()
    await publisher.check()
    await publisher.close()


async def test_a_user_that_may_only_publish_is_enough(own_nats: Callable[[str], Nats]) -> None:
    rights = "publish: ['orders.>'], subscribe: ['_INBOX.>']"
    limited = own_nats(
        "authorization { users: ["
        "{ user: owner, password: p },"
        f"{{ user: shop, password: p, permissions: {{ {rights} }} }}"
        "] }\n"
    )
    async with connected(limited.url.replace("//", "//owner:p@")) as client:
        await client.jetstream().add_stream(name="orders", subjects=["orders.created"])
    publisher = NatsPublisher(Address.parse(limited.url.replace("//", "//shop:p@"), "URL"), "/s")
    await publisher.connect()
    await publisher.publish(event("orders.created"))
    with pytest.raises(EventRefused, match="the broker's user may not publish to 'Other'"):
        await publisher.publish(event("Other"))
    with pytest.raises(TopicDown, match="no stream captures its subject, or JetStream is unavailable"):
        await publisher.publish(event("orders.paid"))
    await publisher.check()
    await publisher.close()


def test_a_subject_of_the_servers_own_is_no_topic(db: Database, nats: Nats, name: str, role: Starter) -> None:
    """Published by an application it is refused; written past that it is parked, and the server never sees it."""
    purge = f"$JS.API.STREAM.PURGE.{name}"
    with pytest.raises(InvalidEvent, match="topic: is one that NATS keeps for itself"):
        publish(db.connect(), purge, {})
    assert NewEvent("$KV.prices.tea").topic == "$KV.prices.tea"

    async def messages() -> int:
        async with connected(nats.url) as client:
            return (await client.jetstream().stream_info(name)).state.messages

    async def fill() -> None:
        async with connected(nats.url) as client:
            await client.jetstream().add_stream(name=name, subjects=[name])
            await client.jetstream().publish(name, b"{}")

    asyncio.run(fill())
    db.execute("insert into supervisor.outbox (topic, payload) values (%s, '{}')", [purge])
    role("relay", outbox_url=nats.url, outbox_max_attempts=1)
    refusal = f"its topic is {RESERVED_RULE}"
    db.wait_for("select last_error from supervisor.outbox_parked", refusal, 30)
    assert asyncio.run(messages()) == 1


async def test_identical_concurrent_requests_to_the_server_work(nats: Nats, name: str) -> None:
    """Each of several equal requests gets its answer."""
    async with connected(nats.url) as client:
        await client.jetstream().add_stream(name=name, subjects=[name])
    connection = NatsConnection(Address.parse(nats.url, "URL"))
    await connection.connect()
    try:
        assert await asyncio.gather(*(connection.streams(name) for _ in range(5))) == [[name]] * 5
    finally:
        await connection.close()


async def test_a_refused_connection_is_reported_as_that_and_not_retried_until_a_timeout():
    with socket.socket() as unheard:
        unheard.bind(("127.0.0.1", 0))
        connection = NatsConnection(Address.parse(f"nats://127.0.0.1:{unheard.getsockname()[1]}", "URL"))
        with pytest.raises(BrokerDown, match="refused"):
            await asyncio.wait_for(connection.connect(), 10)
