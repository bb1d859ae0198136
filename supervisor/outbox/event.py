"""An event as the drivers get it, and the errors with which a broker may answer.

Events are sent as CloudEvents 1.0 in binary mode: the payload is the body, and everything else is in headers. The
prefix of these headers differs between brokers, so a driver builds them from `attributes()` and `extras()`.

Always true: the attribute `id` is the event's id, and is the same each time the event is sent.

Elsewhere: reading the outbox (outbox/queries/relay.py); the drivers (brokers/).
"""

import json
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Final

from supervisor.core.model.new_event import HEADER_NAME, HEADER_NAME_RULE
from supervisor.core.model.payload import MAX_HEADERS_BYTES

CONTENT_TYPE: Final = "application/json"
_PREFIX: Final = "ce-"


@dataclass(slots=True, eq=False)
class Event:
    """One row of the outbox.

    Attributes:
        body: The payload, JSON text in UTF-8.
        headers_json: The publisher's headers, as JSON text of an object.
        attempts: How often a broker has refused the event.
    """

    id: int
    part: int
    topic: str
    key: str | None
    event_id: str
    body: bytes = field(repr=False)
    headers_json: str = field(repr=False)
    created_at: float
    attempts: int
    _pairs: list[tuple[str, str]] | None = field(default=None, init=False, repr=False)

    def attributes(self, source: str) -> dict[str, str]:
        """The attributes of CloudEvents, by name. Attributes in the publisher's headers replace the computed ones.

        Raises:
            EventRefused: A header has a name that not every broker accepts, or the headers are too long.
        """
        attributes = {
            "specversion": "1.0",
            "id": self.event_id,
            "type": self.topic,
            "source": source,
            "time": datetime.fromtimestamp(self.created_at, UTC).isoformat().replace("+00:00", "Z"),
            "datacontenttype": CONTENT_TYPE,
        }
        if self.key is not None:
            attributes["partitionkey"] = _header_text(self.key)
        if self.headers_json != "{}":
            for name, value in self._header_pairs():
                if name.lower().startswith(_PREFIX):
                    attributes[name[len(_PREFIX) :].lower()] = value
            attributes["id"], attributes["specversion"] = self.event_id, "1.0"
        return attributes

    def extras(self) -> dict[str, str]:
        """The publisher's other headers, including the trace context. Raises the same errors as `attributes`."""
        if self.headers_json == "{}":
            return {}
        return {name: value for name, value in self._header_pairs() if not name.lower().startswith(_PREFIX)}

    def _header_pairs(self) -> list[tuple[str, str]]:
        """The name and text of each header.

        Headers that were written with plain SQL are unchecked until now, and a bad one can make a broker disconnect.
        """
        if self._pairs is not None:
            return self._pairs
        headers: dict[str, object] = json.loads(self.headers_json)
        pairs = [(name, _header_text(value)) for name, value in headers.items()]
        for name, _ in pairs:
            if not HEADER_NAME.fullmatch(name):
                raise EventRefused(f"a header's name is not {HEADER_NAME_RULE}: {name[:100]!r}")
        size = sum(len(name) + len(text.encode()) for name, text in pairs)
        if size > MAX_HEADERS_BYTES:
            raise EventRefused(f"its headers have {size} bytes, more than {MAX_HEADERS_BYTES}")
        self._pairs = pairs
        return pairs


def _header_text(value: object) -> str:
    """A header's value as text on one line. Plain SQL may have written any JSON value."""
    text = value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
    return text if text.isprintable() else "".join(char if char.isprintable() else " " for char in text)


class EventRefused(Exception):
    """The broker or its client does not accept this event. The message is one line, without the payload."""


class TopicDown(Exception):
    """The broker accepts or delivers no events of one topic now: its stream or queue is full or gone."""


class BrokerDown(Exception):
    """The broker is unreachable or has stopped answering. The event may or may not have arrived."""
