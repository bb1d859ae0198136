"""Formats PostgreSQL arrays for use as statement parameters."""

from collections.abc import Iterable, Sequence

from pydantic_core import to_json


def numbers(values: Iterable[float | None]) -> str:
    """An array literal of numbers. For long lists the driver's own conversion takes longer than the statement."""
    return f"{{{to_json(list(values), fallback=str).decode()[1:-1]}}}"


def texts(values: Iterable[str | None]) -> list[str | None]:
    """A text array parameter."""
    return list(values)


def quoted(values: Iterable[str]) -> str:
    """An array literal of texts. Backslashes and double quotes are escaped."""
    return "{" + ",".join('"' + value.replace("\\", "\\\\").replace('"', '\\"') + '"' for value in values) + "}"


def row_places(tids: Sequence[str]) -> str:
    """An array literal of ctids."""
    return '{"' + '","'.join(tids) + '"}' if tids else "{}"
