"""Reads the payload and the attributes of an event from a broker, in both modes of CloudEvents.

    binary       The body is the payload, and the attributes are headers.
    structured   The body is a JSON envelope with payload and attributes. The content type says so, except with NATS,
                 where such an event has no headers.

For a message that is not a CloudEvent, the body is the payload, and there are no attributes.

Elsewhere: attributes in headers (driver.py); the job for an event (consumer.py).
"""

import json
from base64 import b64decode
from typing import Any, Final

from supervisor.core.model import long_numbers
from supervisor.core.model.payload import encode, json_text
from supervisor.errors import InvalidJob
from supervisor.outbox.driver import Delivery, as_texts

_STRUCTURED_CONTENT_TYPE: Final = "application/cloudevents+json"
_REQUIRED_ATTRIBUTES: Final = ("specversion", "id", "source", "type")
"""The attributes that every CloudEvent has."""


def decode_content(delivery: Delivery) -> tuple[str, dict[str, str]]:
    """The payload as text, and the attributes. For a structured event, this also sets them on *delivery*.

    Raises:
        InvalidJob: The body is not text, or it is not the envelope that its content type declares.
    """
    text = json_text(delivery.body, json.detect_encoding(delivery.body))
    envelope = _envelope(delivery, text)
    if envelope is None:
        return text, delivery.attributes
    data, encoded = envelope.pop("data", None), envelope.pop("data_base64", None)
    attributes = dict(as_texts(envelope))
    delivery.attributes = {**delivery.attributes, **attributes}
    delivery.event_id = attributes.get("id", delivery.event_id)
    if encoded is not None:
        return _decode_base64(encoded), attributes
    return encode(data) if isinstance(data, dict) else json.dumps(data), attributes


def _envelope(delivery: Delivery, text: str) -> dict[str, Any] | None:
    """The envelope of a structured event; None for any other message."""
    is_declared = delivery.attributes.get("datacontenttype", "").lower().startswith(_STRUCTURED_CONTENT_TYPE)
    if not is_declared and (delivery.attributes or '"specversion"' not in text):
        return None
    try:
        document = long_numbers.loads(text)
    except ValueError, RecursionError:
        document = None
    if isinstance(document, dict) and (
        is_declared or all(isinstance(document.get(name), str) for name in _REQUIRED_ATTRIBUTES)
    ):
        return document
    if is_declared:
        raise InvalidJob("payload", "is declared as a structured CloudEvent, but is not one")
    return None


def _decode_base64(data: object) -> str:
    try:
        return b64decode(data if isinstance(data, str) else "?", validate=True).decode()
    except ValueError:  # this includes bytes that are not UTF-8
        raise InvalidJob("payload", "has a data_base64 that is not UTF-8 text in base64") from None
