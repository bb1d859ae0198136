"""Formats PostgreSQL arrays for use as statement parameters."""

import re
from collections.abc import Iterable, Sequence
from typing import Final

from pydantic_core import PydanticSerializationError, to_json

_OF_CONTROL_CHARACTER: Final = re.compile(r"\\[bfnrtu]")


def numbers(values: Iterable[float | None]) -> str:
    """An array literal of numbers. For long lists the driver's own conversion takes longer than the statement."""
    if not values:
        return "{}"
    return f"{{{to_json(list(values), fallback=str).decode()[1:-1]}}}"


def texts(values: Iterable[str | None]) -> list[str | None]:
    """A text array parameter."""
    return list(values)


def quoted(values: Iterable[str | None]) -> str:
    """An array literal of texts and nulls. Backslashes and double quotes are escaped."""
    if not (items := list(values)):
        return "{}"
    # JSON escapes these two characters in the same way. It also escapes control characters, which an array does not.
    try:
        text = to_json(items).decode()
        if "\\" not in text or not _OF_CONTROL_CHARACTER.search(text):
            return f"{{{text[1:-1]}}}"
    except PydanticSerializationError:  # a lone surrogate, which the caller's driver reports
        pass
    escaped = ["null" if one is None else '"' + one.replace("\\", "\\\\").replace('"', '\\"') + '"' for one in items]
    return "{" + ",".join(escaped) + "}"


def row_places(tids: Sequence[str]) -> str:
    """An array literal of ctids."""
    return '{"' + '","'.join(tids) + '"}' if tids else "{}"
