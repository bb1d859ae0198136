"""Queues of RabbitMQ's as their owners make them: any type and limits, deleted and made again, without ids."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import aio_pika
import pytest
from aio_pika.abc import AbstractChannel
from aiormq.abc import ChannelFrame
from pamqp.body import ContentBody
from pamqp.commands import Basic
from pamqp.header import ContentHeader

from supervisor.errors import BrokerRefused
from supervisor.outbox.brokers import rabbitmq_queue
from supervisor.outbox.brokers.message_ids import MessageIds
from supervisor.outbox.brokers.rabbitmq import RabbitPublisher, RabbitSubscriber
from supervisor.outbox.driver import Address, Delivery
from supervisor.outbox.event import TopicDown
from tests.support.brokers import Rabbit
from tests.support.database import Database
from tests.support.relay import Role
from tests.support.waiting import wait_until

Starter = Callable[..., Role]
JOBS = "select count(*)::int from supervisor.job"
OWNERS = [
    {"x-queue-type": "quorum"},
    {"x-dead-letter-exchange": "dead", "x-max-length": 1000, "x-message-ttl": 3_600_000},
]


@pytest.fixture
def rabbit(rabbit_server: Rabbit) -> Rabbit:
    """The session's server, running."""
    rabbit_server.start()
    return rabbit_server


@asynccontextmanager
async def owner(rabbit: Rabbit) -> AsyncIterator[AbstractChannel]:
    """A channel for creating queues and sending to them."""
    async with await aio_pika.connect(rabbit.url) as connection:
        yield await connection.channel(publisher_confirms=False)


async def send(channel: AbstractChannel, queue: str, *bodies: bytes) -> None:
    """Without a message_id, as most clients send; this one's own publish would make one up."""
    raw = await channel.get_underlay_channel()
    for body in bodies:
        frames = [Basic.Publish(routing_key=queue), ContentHeader(body_size=len(body)), ContentBody(body)]
        await raw.write_queue.put(ChannelFrame.marshall(channel_number=raw.number, frames=frames))
    await channel.set_qos(1)  # its answer says that the server has them


async def test_a_queue_is_consumed_whatever_arguments_its_owner_gave_it(
    db: Database, rabbit: Rabbit, name: str, role: Starter
) -> None:
    async with owner(rabbit) as channel:
        topics = [f"{name}-{number}" for number in range(len(OWNERS))]
        for topic, arguments in zip(topics, OWNERS, strict=True):
            await channel.declare_queue(topic, durable=True, arguments=arguments)
            await send(channel, topic, b"{}")
        await channel.declare_queue(f"c-{name}", durable=True, arguments=OWNERS[0])
        role("consume", consume_url=rabbit.url, consume=",".join(f"{topic}=k" for topic in topics), consumer="c")
        db.wait_for(JOBS, len(topics), 30)
        url = f"{rabbit.url}?exchange=ex-{name}"
        role("consume", consume_url=url, consume="a.*=k", consumer=f"c-{name}").wait_event("broker.connected")
        await (await channel.get_exchange(f"ex-{name}")).publish(aio_pika.Message(b"{}"), "a.b")
        db.wait_for(JOBS, len(topics) + 1, 30)


async def test_a_queue_that_is_deleted_and_made_again_is_consumed_again(
    db: Database, rabbit: Rabbit, name: str, role: Starter
) -> None:
    """The new queue has other arguments. Meanwhile the consumer reports the missing queue and reads the other one."""
    async with owner(rabbit) as channel:
        other = f"{name}-other"
        consume = f"{name}=k,{other}=k"
        consumer = role("consume", consume_url=rabbit.url, consume=consume, consumer="c", health_port="auto")
        wait_until(lambda: consumer.ready() == (True, []), 30, "it is ready")
        await channel.queue_delete(name)
        deaf = (False, ["a topic cannot be consumed (the log says why)"])
        wait_until(lambda: consumer.ready() == deaf, 20, "it says that it does not hear its queue")
        assert f"the queue {name!r} is not subscribed" in consumer.wait_event("broker.unreachable")["reason"]
        await send(channel, other, b"{}")
        db.wait_for(JOBS, 1, 20)
        await channel.declare_queue(name, durable=True, arguments=OWNERS[0])
        await send(channel, name, b"{}")
        db.wait_for(JOBS, 2, 20)
        wait_until(lambda: consumer.ready() == (True, []), 20, "it is ready again")


async def test_a_deleted_queue_that_is_not_made_again_is_made_by_its_consumer(
    rabbit: Rabbit, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with owner(rabbit) as channel:
        monkeypatch.setattr(rabbitmq_queue, "RECREATE_DELAY_S", 0.5)
        subscriber = RabbitSubscriber(Address.parse(rabbit.url, "URL"), [name], "c")
        await subscriber.connect()
        await subscriber.check()
        await channel.queue_delete(name)
        found: list[Delivery] = []
        while not found:
            await send(channel, name, b"{}")
            found = await subscriber.receive(10, 0.2)
        await subscriber.check()
        await subscriber.close()


async def test_a_queue_that_another_consumer_has_for_itself_is_consumed_after_it(rabbit: Rabbit, name: str) -> None:
    async def first(_: object) -> None: ...

    subscriber = RabbitSubscriber(Address.parse(rabbit.url, "URL"), [name], "c")
    async with owner(rabbit) as channel:
        queue = await channel.declare_queue(name, durable=True)
        tag = await queue.consume(first, exclusive=True)
        await subscriber.connect()
        with pytest.raises(TopicDown, match=f"the queue '{name}' is not subscribed: ACCESS_REFUSED"):
            await subscriber.check()
        await queue.cancel(tag)
        await send(channel, name, b"{}")
        found: list[Delivery] = []
        while not found:
            found = await subscriber.receive(1, 0.2)
        await subscriber.ack(found)
        await subscriber.check()
    await subscriber.close()


async def test_closing_ends_although_the_client_answers_a_cancellation_with_an_error(rabbit, name, monkeypatch):
    monkeypatch.setattr(rabbitmq_queue, "_REBIND_INTERVAL_S", 0.05)
    subscriber = RabbitSubscriber(Address.parse(f"{rabbit.url}?exchange={name}", "URL"), ["a.*"], f"c-{name}")
    await subscriber.connect()
    binding = asyncio.Event()

    async def bind(*_):
        if not binding.is_set():
            binding.set()
            try:
                await asyncio.Future()
            except asyncio.CancelledError:
                raise aio_pika.exceptions.ChannelInvalidStateError from None

    [subscription] = subscriber._subscriptions
    monkeypatch.setattr(subscription, "_bind", bind)
    await binding.wait()
    closing = asyncio.create_task(subscriber.close())
    assert (await asyncio.wait([closing], timeout=20))[0] == {closing}
    closing.result()


async def test_a_queue_is_bound_again_when_its_exchange_was_made_again(
    rabbit: Rabbit, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rabbitmq_queue, "_REBIND_INTERVAL_S", 0.2)
    subscriber = RabbitSubscriber(Address.parse(f"{rabbit.url}?exchange={name}", "URL"), ["a.*"], f"c-{name}")
    await subscriber.connect()
    async with owner(rabbit) as channel:
        await channel.exchange_delete(name)

        async def trouble() -> str:
            try:
                await subscriber.check()
            except TopicDown as error:
                return str(error)
            return ""

        while f"no exchange '{name}'" not in await trouble():
            await asyncio.sleep(0.05)
        exchange = await channel.declare_exchange(name, "topic", durable=True)
        while await trouble():
            await asyncio.sleep(0.05)
        await exchange.publish(aio_pika.Message(b"{}"), "a.b")
        [found] = await subscriber.receive(1, 20)
        await subscriber.ack([found])
        await channel.queue_delete(f"c-{name}")
    await subscriber.close()


async def test_equal_messages_without_ids_are_a_job_each(
    db: Database, rabbit: Rabbit, name: str, role: Starter
) -> None:
    async with owner(rabbit) as channel:
        role("consume", consume_url=rabbit.url, consume=f"{name}=k", consumer="c").wait_event("broker.connected")
        await send(channel, name, b'{"sku": 7}', b'{"sku": 7}', b'{"sku": 8}')
        db.wait_for("select count(*)::int from supervisor.job where payload ->> 'sku' = '8'", 1, 20)
        assert db.value(JOBS) == 3


async def test_a_redelivered_message_without_an_id_gets_the_same_id(rabbit: Rabbit, name: str) -> None:
    """After a lost connection the id is the same, so the inbox recognises a message that it has stored."""
    async with owner(rabbit) as channel:
        subscriber = RabbitSubscriber(Address.parse(rabbit.url, "URL"), [name], "c")
        await subscriber.connect()
        await send(channel, name, b"{}", b"{}", b'{"n": 1}')

        async def receive(count: int) -> list[Delivery]:
            found: list[Delivery] = []
            while len(found) < count:
                found += await subscriber.receive(10, 0.2)
            return found

        first = await receive(3)
        await subscriber.close()
        await subscriber.connect()
        again = await receive(3)
        assert len({one.event_id for one in first}) == 3
        assert [(one.body, one.event_id) for one in again] == [(one.body, one.event_id) for one in first]
        await subscriber.ack(again)
        await send(channel, name, b"{}")
        [last] = await receive(1)
        assert last.event_id not in {one.event_id for one in first}
        await subscriber.ack([last])
        await subscriber.close()


def test_only_a_redelivered_message_can_be_a_duplicate() -> None:
    def named(*redelivered: bool) -> list[str]:
        batch = [Delivery("t", b"{}", {}, {"x-delivery-count": str(n)}, None) for n in range(len(redelivered))]
        unnamed.assign_missing_ids(list(zip(batch, redelivered, strict=True)))
        return [one.event_id for one in batch]

    unnamed = MessageIds()
    first, second = named(False, True)
    assert first != second, "one batch holds no message twice"
    [third] = named(False)
    assert third not in (first, second)
    again = named(True, True, True, True)
    assert again[:3] == [first, second, third]
    assert len(set(again)) == 4


@pytest.mark.parametrize(
    ("url", "topic", "consumer", "said"),
    [
        (
            "amqp://h/",
            "orders.*",
            "c",
            "SUPERVISOR_CONSUME refused: 'orders.*' is not a valid queue name.*exchange=NAME",
        ),
        ("amqp://h/?exchange=café", "a", "c", "URL refused: exchange='café' is not a valid name"),
        ("amqp://h/?exchange=e", "a", "zoë", "SUPERVISOR_CONSUMER refused: 'zoë' is not a valid queue name"),
        ("amqp://h/?exchange=e", "ü" * 128, "c", "SUPERVISOR_CONSUME refused: .* is longer than 255 bytes"),
        (f"amqp://h/{'v' * 128}", "a", "c", "URL refused: has a virtual host longer than 127 characters"),
    ],
)
def test_a_name_that_the_protocol_cannot_carry_is_refused_with_its_setting(
    url: str, topic: str, consumer: str, said: str
) -> None:
    with pytest.raises(BrokerRefused, match=said):
        RabbitSubscriber(Address.parse(url, "URL"), [topic], consumer)


def test_a_relay_refuses_an_exchange_name_that_the_protocol_cannot_carry() -> None:
    with pytest.raises(BrokerRefused, match="is not a valid name"):
        RabbitPublisher(Address.parse("amqp://h/?exchange=caf%C3%A9", "URL"), "/s")
