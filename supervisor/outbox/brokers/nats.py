"""The driver for NATS JetStream. The event's topic is the subject, and a stream on the server stores the event.

    nats://user:password@host:4222,host2:4222?headers=encoded       also tls://; a user without a password is a token

The attributes of an event are plain text in headers. With `headers=encoded` they are %-encoded, as in draft 1.0.3 of
the NATS binding of CloudEvents. Give that option to both relay and consumer.

Each event has the header `Nats-Msg-Id`. So if it is sent again within the stream's duplicate window, the stream stores
it once. This driver creates no streams. If no stream takes the subject of an event, the event is refused, unless
JetStream itself does not answer.

Always true: only valid subjects are sent, because the server or its protocol could misread others.

Elsewhere: the connection (nats_connection.py), consuming (nats_subscriber.py).
"""

import asyncio
import itertools
import json
import re
import time
from collections.abc import Mapping
from typing import Final
from urllib.parse import quote

import nats.errors
from nats.aio.msg import Msg

from supervisor.core.db.connections.link import first_line
from supervisor.core.model.new_event import RESERVED_RULE, is_reserved
from supervisor.outbox.brokers.nats_connection import ERRORS, NatsConnection, NoAnswer, NotAllowed
from supervisor.outbox.brokers.nats_subscriber import NatsSubscriber
from supervisor.outbox.driver import Address, BuiltInDriver
from supervisor.outbox.event import Event, EventRefused, TopicDown

_SUBJECT: Final = re.compile(r"[^\s.*>\x00-\x1f\x7f]+(\.[^\s.*>\x00-\x1f\x7f]+)*")
_STREAM_CACHE_S: Final = 1.0
_HEADERS: Final = {
    "datacontenttype": "content-type",
    **{name: f"ce-{name}" for name in ("specversion", "id", "type", "source", "time", "partitionkey")},
}
"""The headers of the common attributes, computed once."""
_NOT_ENCODED: Final = "".join(map(chr, range(0x21, 0x7F))).replace('"', "").replace("%", "")
_NO_RESPONDERS: Final = "503"
_OUTAGE_CODES: Final = frozenset({10008, 10009, 10023, 10039, 10076})
"""JetStream's errors while it has no leader or no resources, or is not enabled: it stores no event at all."""
_ACCOUNT_FULL: Final = 10002
"""The account is at its limit. This error has the status of a wrong request, but the event is not the cause."""
_SERVER_ERROR: Final = 500
"""From this status on, the event is not the cause: the stream is full, the disk fails, or a server is away."""
_WRONG_SEQUENCE: Final = 10063
"""The exception to that rule: a header of the event is wrong."""


class NatsPublisher:
    """Publishes to JetStream, any number at a time over one connection."""

    def __init__(self, address: Address, source: str) -> None:
        self._connection = NatsConnection(address, self._fail_all, self._refuse)
        self._source = source
        self._inbox = ""
        self._numbers = itertools.count()
        self._pending: dict[str, tuple[str, asyncio.Future[Msg]]] = {}
        """The events in flight by their numbers, each with its topic and the future for the server's reply."""
        self._stream_cache: dict[str, tuple[float, bool]] = {}

    async def connect(self) -> None:
        await self._connection.connect()
        self._stream_cache.clear()
        try:
            self._inbox = self._connection.client.new_inbox()
            await self._connection.client.subscribe(f"{self._inbox}.*", cb=self._on_reply)
        except ERRORS as error:
            await self.close()
            raise self._connection.broker_down_error(first_line(error)) from error

    async def check(self) -> None:
        _ = self._connection.client

    async def publish(self, event: Event) -> None:
        client = self._connection.client
        if not _SUBJECT.fullmatch(event.topic):
            raise EventRefused("its topic is not a valid subject: it has spaces, wildcards or empty parts")
        if is_reserved(event.topic):
            raise EventRefused(f"its topic is {RESERVED_RULE}")
        headers = event.extras()
        attributes = event.attributes(self._source)
        if self._connection.uses_encoded_headers:
            headers |= {f"ce-{name}": quote(value, safe=_NOT_ENCODED) for name, value in attributes.items()}
        else:
            for name, value in attributes.items():
                headers[_HEADERS.get(name) or f"ce-{name}"] = value
        headers["Nats-Msg-Id"] = event.event_id
        if len(event.body) + len(event.headers_json) > client.max_payload // 2:
            _check_size(event, headers, client.max_payload)
        number = str(next(self._numbers))
        answer: asyncio.Future[Msg] = asyncio.get_running_loop().create_future()
        self._pending[number] = event.topic, answer
        try:
            await client.publish(event.topic, event.body, reply=f"{self._inbox}.{number}", headers=headers)
            reply = await answer
        except (nats.errors.BadHeaderError, nats.errors.BadSubjectError, nats.errors.MaxPayloadError) as error:
            raise EventRefused(f"the client refused it: {first_line(error)}") from error
        except (nats.errors.Error, OSError) as error:
            raise self._connection.broker_down_error(first_line(error)) from error
        finally:
            self._pending.pop(number, None)
        await self._check_reply(event, reply)

    async def _check_reply(self, event: Event, reply: Msg) -> None:
        if reply.headers and reply.headers.get("Status") == _NO_RESPONDERS:
            try:
                has_stream = await self._has_stream(event.topic)
            except NotAllowed as exc:
                raise TopicDown(
                    f"no stream captures its subject, or JetStream is unavailable (the driver cannot tell which): {exc}"
                ) from None
            except NoAnswer as exc:
                raise self._connection.broker_down_error(str(exc)) from exc
            if has_stream:
                raise self._connection.broker_down_error("no answer, although a stream captures the subject")
            raise EventRefused(f"no stream captures the subject {event.topic!r}")
        try:
            ack = json.loads(reply.data)
            error = ack.get("error")
            stream = ack.get("stream")
        except ValueError, AttributeError:
            raise EventRefused("a service other than JetStream answers on its subject") from None
        if error is None and stream:
            return
        details = error if isinstance(error, dict) else {}
        code, description = details.get("err_code"), details.get("description")
        if code in _OUTAGE_CODES:
            raise self._connection.broker_down_error(f"JetStream: {description} ({code})")
        status = details.get("code")
        server_error = isinstance(status, int) and status >= _SERVER_ERROR and code != _WRONG_SEQUENCE
        if server_error or code == _ACCOUNT_FULL:
            raise TopicDown(f"JetStream has not stored it: {description} ({code})")
        raise EventRefused(f"JetStream refused it: {description} ({code})")

    async def _on_reply(self, reply: Msg) -> None:
        _, answer = self._pending.get(reply.subject.rpartition(".")[2], ("", None))
        if answer is not None and not answer.done():
            answer.set_result(reply)

    def _fail_all(self) -> None:
        for _, answer in self._pending.values():
            if not answer.done():
                answer.set_exception(nats.errors.ConnectionClosedError())

    def _refuse(self, subject: str) -> None:
        """Refuse the events in flight to *subject* (in lower case), to which the user may not publish.

        The server sends no other answer for them.
        """
        for topic, answer in self._pending.values():
            if topic.lower() == subject and not answer.done():
                answer.set_exception(EventRefused(f"the broker's user may not publish to {topic!r}"))

    async def _has_stream(self, subject: str) -> bool:
        """Whether a stream takes *subject*. Raises NoAnswer if JetStream does not answer."""
        cached = self._stream_cache.get(subject)
        if cached is not None and time.monotonic() < cached[0]:
            return cached[1]
        has_stream = bool(await self._connection.streams(subject))
        if len(self._stream_cache) > 10_000:
            self._stream_cache.clear()
        self._stream_cache[subject] = (time.monotonic() + _STREAM_CACHE_S, has_stream)
        return has_stream

    async def close(self) -> None:
        await self._connection.close()


def _check_size(event: Event, headers: Mapping[str, str], max_bytes: int) -> None:
    """Refuse an event that is too large, because the server would close the connection.

    Each header counts with its name, its value and four bytes.
    """
    size = len(event.body) + 16 + sum(len(name) + len(value.encode()) + 4 for name, value in headers.items())
    if size > max_bytes:
        raise EventRefused(f"it has {size} bytes with its headers, but the server's max_payload is {max_bytes}")


DRIVER: Final = BuiltInDriver(NatsPublisher, NatsSubscriber)
