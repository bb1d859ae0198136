"""Formats PostgreSQL arrays for use as statement parameters.

The `raw_` functions spare `ServiceConnection.fetch` from encoding a literal that was just decoded. psycopg would send
their bytes as a `bytea`, so pass parameters for it through `decode_raw_literals`.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from pydantic_core import PydanticSerializationError, to_json

_ESCAPED_CONTROL_CHARACTER: Final = re.compile(rb"\\[bfnrtu]")
_BACKSLASH: Final = ord("\\")


def numbers(values: Iterable[float | None]) -> str:
    """An array literal of numbers. For long lists the driver's own conversion takes longer than the statement."""
    return raw_numbers(values).decode()


def raw_numbers(values: Iterable[float | None]) -> bytes:
    """`numbers`, in UTF-8."""
    return b"{%b}" % to_json(list(values), fallback=str)[1:-1] if values else b"{}"


def texts(values: Iterable[str | None]) -> list[str | None]:
    """A text array parameter."""
    return list(values)


def quoted(values: Iterable[str | None]) -> str:
    """An array literal of texts and nulls. Backslashes and double quotes are escaped."""
    literal = raw_quoted(values)
    return literal if isinstance(literal, str) else literal.decode()


def raw_quoted(values: Iterable[str | None]) -> bytes | str:
    """`quoted`, usually in UTF-8."""
    if not (items := list(values)):
        return b"{}"
    # JSON escapes these two characters in the same way. It also escapes control characters, which an array does not.
    try:
        text = to_json(items)
        if _BACKSLASH not in text or not _ESCAPED_CONTROL_CHARACTER.search(text):
            return b"{%b}" % text[1:-1]
    except PydanticSerializationError:  # a lone surrogate, which the caller's driver reports
        pass
    escaped = ["null" if item is None else '"' + item.replace("\\", "\\\\").replace('"', '\\"') + '"' for item in items]
    return "{" + ",".join(escaped) + "}"


def raw_json_array(values: Iterable[object]) -> bytes:
    """An array literal of *values* as JSON texts, in UTF-8. None is null."""
    # JSON text has no control characters, so JSON quotes it as an array does.
    return b"{%b}" % to_json([None if value is None else to_json(value) for value in values])[1:-1]


def decode_raw_literals(parameters: Mapping[str, object]) -> dict[str, object]:
    """*parameters* with their raw literals decoded."""
    return {name: value.decode() if type(value) is bytes else value for name, value in parameters.items()}


def row_places(tids: Sequence[str]) -> str:
    """An array literal of ctids."""
    return '{"' + '","'.join(tids) + '"}' if tids else "{}"
