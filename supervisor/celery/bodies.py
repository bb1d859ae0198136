"""What the serialized body of a message shows to anyone, and whether it is too large.

Always true: the application's decoder is never used to make arguments readable, because it may decrypt them.
"""

import importlib
import json
from typing import Any, Final

from supervisor.core.model.payload import MAX_PAYLOAD_BYTES
from supervisor.errors import InvalidJob

JSON: Final = "application/json"
_YAML: Final = "application/x-yaml"
_MSGPACK: Final = "application/x-msgpack"
PLAIN_TYPES: Final = (JSON, _YAML, _MSGPACK)
MAX_BODY_BYTES: Final = MAX_PAYLOAD_BYTES * 3 // 2
"""A serializer may make arguments larger, as base64 does."""


def parse_plain_body(data: str | bytes, content_type: str) -> tuple[Any, Any, Any] | None:
    """The args, the kwargs and the canvas, if a standard parser can read them. Any custom format may be JSON."""
    parse: Any = json.loads
    if content_type == _YAML:
        parse = importlib.import_module("yaml").safe_load
    elif content_type == _MSGPACK:
        parse = importlib.import_module("msgpack").unpackb
    try:
        parts = parse(data)
    except Exception:  # each parser has its own errors, and all mean that the body is in another format
        return None
    match parts:
        case [list() | None as args, dict() as kwargs, dict() | None as canvas]:
            return args or [], kwargs, canvas
    return None


def to_compact_json(value: Any) -> bytes:
    """*value* as JSON without spaces. kombu's JSON needs six bytes for each character outside of ASCII."""
    return json.dumps(value, ensure_ascii=False, separators=(",", ":")).encode(errors="backslashreplace")


def check_size(task: str, data: bytes, decoded: Any) -> None:
    """Raise InvalidJob if the body *data* is too large. *decoded* is its content, or None if that is unknown."""
    size = len(data)
    limit = MAX_BODY_BYTES
    form = "serialized"
    if decoded is not None:
        text = json.dumps(decoded, ensure_ascii=False, separators=(",", ":"), skipkeys=True, default=_text_of_same_size)
        if (json_size := len(text.encode(errors="replace"))) > MAX_PAYLOAD_BYTES:
            size, limit, form = json_size, MAX_PAYLOAD_BYTES, "as JSON"
    if size > limit:
        raise InvalidJob(
            "payload",
            f"the arguments of {task}, with those of its chain and callbacks, are {size} bytes {form}, and the limit "
            f"is {limit}: store the data elsewhere and pass a reference",
        )


def _text_of_same_size(value: object) -> str:
    return "x" * len(value) if isinstance(value, bytes | bytearray) else str(value)
