"""Turns a received event into a job, or into a row of `inbox_parked` from which the same job can be made later.

Elsewhere: payload and attributes (event_content.py); storing (consumer.py); replaying (parked_events.py).
"""

import hashlib
import json
from collections.abc import Mapping, Sequence
from typing import Any, Final

from supervisor.core.model.new_job import NewJob
from supervisor.core.model.payload import MAX_KEY_BYTES
from supervisor.errors import InvalidJob
from supervisor.outbox.driver import Delivery
from supervisor.outbox.event_content import decode_content
from supervisor.outbox.queries.inbox import Parked

NO_KIND_REASON: Final = "has no kind in SUPERVISOR_CONSUME"
_MAX_ID_BYTES: Final = 512
_STANDARD_ATTRIBUTES: Final = (
    "specversion", "id", "source", "type", "time", "subject", "datacontenttype", "dataschema", "partitionkey",
)  # fmt: skip


class EventJobs:
    """Applies SUPERVISOR_CONSUME (*kinds*) and SUPERVISOR_CONSUME_IN_ORDER."""

    def __init__(self, kinds: Sequence[tuple[str, str]], *, in_order: bool) -> None:
        self.kinds = kinds
        self.in_order = in_order
        self._kind_by_topic = dict(kinds)

    def topic_and_kind_for(self, topic: str, queue: str | None) -> tuple[str, str] | None:
        """The (topic, kind) for an event: its topic's own, else the first pattern that matches, else its queue's."""
        if topic in self._kind_by_topic:
            return topic, self._kind_by_topic[topic]
        queue_item = (queue, self._kind_by_topic[queue]) if queue in self._kind_by_topic else None
        return next((item for item in self.kinds if matches(item[0], topic)), queue_item)

    def ordering_key(self, delivery: Delivery) -> str | None:
        """The ordering key of the event's job, if it gets one."""
        return _ordering_key(delivery.key) if delivery.key and self.in_order else None

    def job(self, delivery: Delivery, declared: Mapping[str, Any] | None) -> str:
        """The job for one event, as an element of a bulk. Raises InvalidJob if the event cannot become a job.

        With *declared*, the options of handlers by kind, its keys are filled here.
        """
        if (item := self.topic_and_kind_for(delivery.topic, delivery.queue)) is None:
            raise InvalidJob("topic", f"{NO_KIND_REASON}: {delivery.topic!r}")
        _, kind = item
        payload, attributes = decode_content(delivery)
        _check_id(delivery.event_id)
        headers: dict[str, Any] = {**delivery.headers, "event": {"topic": delivery.topic, **attributes}}
        if delivery.key is not None:
            headers["event"]["key"] = delivery.key
        job = NewJob(kind, payload, headers=headers, ordering_key=self.ordering_key(delivery))
        return (job if declared is None else job.filled(declared.get(kind, {}))).sealed().element("skip")


def as_parked(delivery: Delivery, reason: str, in_order_of: str | None = None) -> Parked:
    """The row that keeps an event which cannot become a job."""
    event_id = delivery.event_id.replace("\x00", "?").encode(errors="replace")[:_MAX_ID_BYTES].decode(errors="ignore")
    headers = {_storable(name): _storable(text) for name, text in {**delivery.headers, **delivery.attributes}.items()}
    details = {
        "key": delivery.key and _storable(delivery.key),
        "queue": delivery.queue,
        "attributes": [_storable(name) for name in delivery.attributes],
        "headers": [_storable(name) for name in delivery.headers],
    }
    return Parked(
        delivery.topic,
        event_id or "?",
        reason[:500],
        delivery.body,
        json.dumps(headers),
        json.dumps(details),
        in_order_of,
    )


def as_delivery(parked: Parked) -> Delivery:
    """The reverse of `as_parked`. Releases before 0.8 did not store the details, so they are inferred."""
    stored, details = json.loads(parked.headers), json.loads(parked.delivery or "{}")
    attributes = {name: stored[name] for name in details.get("attributes", _STANDARD_ATTRIBUTES) if name in stored}
    headers = {
        name: text for name, text in stored.items() if name not in attributes or name in details.get("headers", ())
    }
    key = details.get("key", attributes.get("partitionkey"))
    return Delivery(parked.topic, parked.body, attributes, headers, None, key, parked.event_id, details.get("queue"))


def _storable(text: str) -> str:
    return text.replace("\x00", "?").encode(errors="replace").decode()


def matches(pattern: str, topic: str) -> bool:
    """Whether *topic* matches *pattern*: `*` stands for one word, `>` (NATS) or `#` (AMQP) for all further words."""
    return _words_match(pattern.split("."), topic.split("."))


def _words_match(pattern_words: list[str], topic_words: list[str]) -> bool:
    for index, word in enumerate(pattern_words):
        if word == ">":
            return len(topic_words) > index
        if word == "#":
            pattern_tail = pattern_words[index + 1 :]
            starts = range(index, len(topic_words) + 1)
            return any(_words_match(pattern_tail, topic_words[start:]) for start in starts)
        if index >= len(topic_words) or (word != "*" and word != topic_words[index]):
            return False
    return len(pattern_words) == len(topic_words)


def _ordering_key(key: str) -> str:
    """The event's *key*, or its digest if it cannot be stored or its braces would be filled from the payload."""
    data = key.encode(errors="backslashreplace")
    is_usable = key.isprintable() and "{" not in key and len(data) <= MAX_KEY_BYTES
    return key if is_usable else hashlib.sha256(data).hexdigest()


def _check_id(event_id: str) -> None:
    if not event_id or "\x00" in event_id or len(event_id.encode(errors="replace")) > _MAX_ID_BYTES:
        raise InvalidJob("event_id", f"is not a text of 1 to {_MAX_ID_BYTES} bytes")
