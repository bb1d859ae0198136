"""Consumes from JetStream, with a durable pull consumer for each topic in each stream that takes it.

    every 10 s  --> find the streams of each topic --> create the missing consumers
    receive     --> the events of any consumer; a topic without events does not delay the others

Always true: `check` reports a topic that no stream takes. If a message has no id, its id is made of its position in the
stream and the time at which it was stored. The time is needed because a stream that is deleted and created again starts
at position 1 again.

Elsewhere: the connection (nats_connection.py); events that were handled under another pattern (nats_handled.py).
"""

import asyncio
import contextlib
import re
from collections.abc import Sequence
from typing import Any, Final
from urllib.parse import unquote
from zlib import crc32

import nats.errors
import nats.js.errors
from nats.aio.msg import Msg
from nats.js.api import ConsumerConfig
from nats.js.client import JetStreamContext

from supervisor.core.db.connections.link import first_line
from supervisor.errors import BrokerRefused
from supervisor.outbox.brokers.nats_connection import API_TIMEOUT_S, ERRORS, NatsConnection, NoAnswer
from supervisor.outbox.brokers.nats_handled import HandledEvents, handled_by
from supervisor.outbox.driver import Address, Delivery, split_headers
from supervisor.outbox.event import BrokerDown, TopicDown
from supervisor.outbox.tasks import cancel_until_done

_FILTER: Final = re.compile(r"([^\s.>\x00-\x1f\x7f]+\.)*([^\s.>\x00-\x1f\x7f]+|>)")
_INVALID_NAME_CHAR: Final = re.compile(r"[^A-Za-z0-9_-]")
_ACK_WAIT_S: Final = 30.0
_MAX_UNACKED: Final = 5000
_LOOK_S: Final = 10.0
"""How often the streams of each topic are looked up again."""
_RETRY_S: Final = 1.0
_CLOSE_GRACE_S: Final = 0.2
"""When the connection closes, requested messages may still arrive for this time. They are given back to the server."""

TopicInStream = tuple[str, str]
"""(topic, stream)"""
Pull = JetStreamContext.PullSubscription


class NatsSubscriber:
    """The JetStream consumers for one consumer name and its topics."""

    def __init__(self, address: Address, topics: Sequence[str], consumer: str) -> None:
        for topic in topics:
            if not _FILTER.fullmatch(topic):
                raise BrokerRefused("SUPERVISOR_CONSUME", f"{topic!r} is not a valid subject")
        self._connection = NatsConnection(address)
        self._topics = topics
        self._consumer = consumer
        self._pulls: dict[TopicInStream, Pull] = {}
        self._fetching: dict[TopicInStream, asyncio.Task[list[Msg]]] = {}
        self._problems: dict[str, str] = {}
        """For each topic that is not consumed completely, the reason."""
        self._refresh_task: asyncio.Task[None] | None = None
        self._refresh_now = asyncio.Event()
        self._in_order = False
        self._all_topics: Sequence[str] = ()
        self._handled: dict[TopicInStream, list[HandledEvents]] = {}

    def note_topics(self, topics: Sequence[str]) -> None:
        """Skip the events that this consumer has already acknowledged under any of *topics*."""
        self._all_topics = topics

    def _durable_name(self, topic: str) -> str:
        consumer_part = _INVALID_NAME_CHAR.sub("_", self._consumer)
        topic_part = _INVALID_NAME_CHAR.sub("_", topic)
        return f"{consumer_part}-{topic_part}-{crc32(topic.encode()):08x}"

    def keep_order(self) -> None:
        """Receive one event at a time. Otherwise later events would overtake one that is delivered again."""
        self._in_order = True

    async def connect(self) -> None:
        """A topic that cannot be consumed does not delay the others; `check` reports it."""
        await self._connection.connect()
        await self._refresh_consumers()
        self._refresh_task = asyncio.create_task(self._refresh_loop())

    async def _refresh_loop(self) -> None:
        while True:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_RETRY_S if self._problems else _LOOK_S):
                    await self._refresh_now.wait()
                    await asyncio.sleep(_RETRY_S)
            self._refresh_now.clear()
            await self._refresh_consumers()

    async def _refresh_consumers(self) -> None:
        """Make sure that each topic has its consumers.

        Streams may be created and deleted at any time, and the server may not report that.
        """
        for topic in self._topics:
            try:
                streams = await self._connection.streams(topic)
                for source in [source for source in self._pulls if source[0] == topic and source[1] not in streams]:
                    await self._unsubscribe(source)
                for stream in streams:
                    await self._subscribe((topic, stream))
            except (BrokerDown, NoAnswer, *ERRORS) as error:
                self._problems[topic] = f"{topic!r} is not consumed: {first_line(error)}"
            else:
                self._problems.pop(topic, None)
                if not streams:
                    self._problems[topic] = f"no stream captures the subject {topic!r}"

    async def _subscribe(self, source: TopicInStream) -> None:
        """Subscribe to the topic's consumer in a stream, and create the consumer if it is missing."""
        if source in self._pulls:
            try:
                await self._pulls[source].consumer_info()
            except nats.js.errors.NotFoundError:
                await self._unsubscribe(source)
            else:
                return
        topic, stream = source
        name = self._durable_name(topic)
        other_consumers = {other: self._durable_name(other) for other in self._all_topics if other != topic}
        self._handled[source] = await handled_by(self._connection, stream, topic, other_consumers)
        config = ConsumerConfig(ack_wait=_ACK_WAIT_S, max_ack_pending=_MAX_UNACKED)
        pull = await self._connection.js.pull_subscribe(topic, name, stream=stream, config=config)
        if self._in_order and (stored := (await pull.consumer_info()).config).max_ack_pending != 1:
            await self._connection.js.add_consumer(stream, stored.evolve(max_ack_pending=1))
        self._pulls[source] = pull

    async def _unsubscribe(self, source: TopicInStream) -> None:
        pull, fetching = self._pulls.pop(source, None), self._fetching.pop(source, None)
        if fetching is not None:
            await cancel_until_done([fetching])
        if pull is not None:
            with contextlib.suppress(*ERRORS):  # if the connection is gone, so is the subscription
                await pull.unsubscribe()

    async def receive(self, limit: int, wait_s: float) -> list[Delivery]:
        if self._refresh_task is not None and self._refresh_task.done():
            self._refresh_task.result()  # a bug: end the consumer, rather than never notice new streams
        self._connection.client  # noqa: B018 - raises if the connection is gone
        limit_per_pull = 1 if self._in_order else max(1, limit // max(1, len(self._pulls)))
        for source, pull in self._pulls.items():
            if source not in self._fetching:
                self._fetching[source] = asyncio.create_task(_fetch(pull, limit_per_pull, wait_s))
        if not self._fetching:
            await asyncio.sleep(wait_s)
            return []
        await asyncio.wait(self._fetching.values(), return_when=asyncio.FIRST_COMPLETED)
        messages: list[Msg] = []
        done_fetches = {source: task for source, task in self._fetching.items() if task.done()}
        self._fetching = {source: task for source, task in self._fetching.items() if source not in done_fetches}
        for source, task in done_fetches.items():
            try:
                for message in task.result():
                    if any(handled.includes(message) for handled in self._handled[source]):
                        await message.ack()
                    else:
                        messages.append(message)
            except nats.js.errors.Error as error:  # its stream or consumer is gone, or has no leader
                self._problems[source[0]] = f"{source[0]!r} is not consumed: {first_line(error)}"
                await self._unsubscribe(source)
                self._refresh_now.set()
            except ERRORS as error:
                raise self._connection.broker_down_error(first_line(error)) from error
        return [_delivery(message, encoded=self._connection.uses_encoded_headers) for message in messages]

    async def ack(self, deliveries: Sequence[Delivery]) -> None:
        try:
            for delivery in deliveries:
                message: Any = delivery.handle
                await message.ack()
            await self._connection.client.flush(round(API_TIMEOUT_S))
        except ERRORS as error:
            raise self._connection.broker_down_error(first_line(error)) from error

    async def check(self) -> None:
        """Report topics that are not consumed; `receive` notices a lost connection."""
        if self._problems:
            raise TopicDown("; ".join(self._problems.values()))

    async def close(self) -> None:
        refresh_task, self._refresh_task = self._refresh_task, None
        if refresh_task is not None:
            await cancel_until_done([refresh_task])
        fetching = list(self._fetching.values())
        self._fetching.clear()
        self._pulls.clear()
        if fetching:
            await asyncio.wait(fetching, timeout=_CLOSE_GRACE_S)
            await cancel_until_done(fetching)
            for messages in await asyncio.gather(*fetching, return_exceptions=True):
                if isinstance(messages, list):
                    await self._give_back(messages)
        await self._connection.close()

    async def _give_back(self, messages: Sequence[Msg]) -> None:
        """Give messages back, so that the server delivers them again at once and not only after `_ACK_WAIT_S`."""
        try:
            for message in messages:
                await message.nak()
        except ERRORS:
            pass  # the connection is gone: the server delivers them again after `_ACK_WAIT_S`


async def _fetch(pull: Pull, limit: int, wait_s: float) -> list[Msg]:
    try:
        return await pull.fetch(limit, timeout=wait_s)
    except TimeoutError:  # nats.errors.TimeoutError is one
        return []


def _delivery(message: Msg, *, encoded: bool) -> Delivery:
    metadata = message.metadata
    attributes, headers = split_headers(message.headers or {})
    if encoded:
        attributes = {name: unquote(value, errors="replace") for name, value in attributes.items()}
    return Delivery(
        topic=message.subject,
        body=message.data,
        attributes=attributes,
        headers=headers,
        handle=message,
        key=attributes.get("partitionkey"),
        event_id=attributes.get("id")
        or f"{metadata.stream}:{metadata.sequence.stream}@{metadata.timestamp.isoformat()}",
    )
