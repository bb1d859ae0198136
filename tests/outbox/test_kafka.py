"""Kafka: which partition and time a record gets, and by what one without an id is known."""

import logging
import subprocess
import sys
import time

import pytest
from aiokafka import AIOKafkaConsumer, ConsumerRecord, TopicPartition
from aiokafka.partitioner import murmur2
from confluent_kafka import Producer

from supervisor.errors import BrokerRefused
from supervisor.outbox.brokers.kafka import KafkaPublisher, KafkaSubscriber, _delivery
from supervisor.outbox.driver import Address
from supervisor.outbox.event import Event
from tests.support import warm
from tests.support.arrivals import KafkaGround
from tests.support.brokers import Kafka

pytestmark = pytest.mark.slow

KEYS = [f"order-{number}" for number in range(30)]


async def records(place: KafkaGround) -> list[ConsumerRecord]:
    found: list[ConsumerRecord] = []
    async with AIOKafkaConsumer(bootstrap_servers=f"127.0.0.1:{place.broker.port}") as consumer:
        parts = [TopicPartition(place.topic, number) for number in range(place.partitions)]
        consumer.assign(parts)
        await consumer.seek_to_beginning(*parts)
        while len(found) < len(KEYS):
            for batch in (await consumer.getmany(timeout_ms=500)).values():
                found += batch
    return found


async def test_a_key_goes_to_the_partition_of_javas_clients_where_that_is_asked_for(
    kafka_server: Kafka, name: str
) -> None:
    """Each record also has the time at which it was sent, so Kafka does not delete a delayed event at once."""
    kafka_server.start()
    place = KafkaGround(kafka_server, name)
    await place.open()
    publisher = KafkaPublisher(Address.parse(f"{place.url}?partitioner=murmur2_random", "URL"), "/s")
    await publisher.connect()
    for key in KEYS:
        await publisher.publish(Event(1, 0, place.topic, key, key, b"{}", "{}", 0.0, 0))
    await publisher.close()
    found = await records(place)
    expected = {key: (murmur2(key.encode()) & 0x7FFFFFFF) % place.partitions for key in KEYS}
    assert {one.key.decode(): one.partition for one in found} == expected
    assert min(one.timestamp for one in found) / 1000 > time.time() - 3600
    assert dict(found[0].headers)["ce_time"] == b"1970-01-01T00:00:00Z"


MEMBER = """
import asyncio, sys
from supervisor.outbox.brokers.kafka import KafkaSubscriber
from supervisor.outbox.driver import Address

async def run():
    member = KafkaSubscriber(Address.parse(sys.argv[1], "URL"), ["orders"], "g")
    await member.connect()
    print(len(await member.receive(1, 60)), flush=True)
    await asyncio.sleep(600)

asyncio.run(run())
"""


async def test_a_member_joins_in_one_go_though_another_has_just_died(caplog: pytest.LogCaptureFixture) -> None:
    """The group answers when the dead member's session ends. A client that asks again earlier restarts the wait."""
    cluster = Producer({"test.mock.num.brokers": 1}, logger=logging.getLogger("librdkafka"))  # librdkafka's own mock
    [node] = cluster.list_topics(timeout=10).brokers.values()
    cluster.produce("orders", b"{}")
    cluster.flush(10)
    url = f"kafka://{node.host}:{node.port}"
    with warm.Popen([sys.executable, "-c", MEMBER, url], stdout=subprocess.PIPE, text=True) as member:
        assert member.stdout is not None
        assert member.stdout.readline() == "1\n"
        member.kill()
    subscriber = KafkaSubscriber(Address.parse(url, "URL"), ["orders"], "g")
    await subscriber.connect()
    [again] = await subscriber.receive(1, 60)
    await subscriber.ack([again])
    await subscriber.close()
    assert [line.message for line in caplog.records if "JoinGroup" in line.message] == []


def test_another_partitioner_is_refused() -> None:
    with pytest.raises(BrokerRefused, match="partitioner must be consistent_random or murmur2_random"):
        KafkaPublisher(Address.parse("kafka://h?partitioner=random", "URL"), "/s")


def test_a_record_without_an_id_is_known_by_its_place_time_and_content() -> None:
    """A topic that was made again counts from 0 again, and producers may give all records of a day one time."""

    def known_as(value: bytes, timestamp: int = 1) -> str:
        record = ConsumerRecord("orders", 0, 7, timestamp, 0, None, value, None, -1, len(value), ())
        return _delivery(record).event_id

    assert known_as(b'{"n": 1}') == known_as(b'{"n": 1}')
    assert len({known_as(b'{"n": 1}'), known_as(b'{"n": 2}'), known_as(b'{"n": 1}', 2)}) == 3
