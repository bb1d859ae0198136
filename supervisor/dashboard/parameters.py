"""Reads the parameters of an address. Each function raises RequestRefused, with the name, for an invalid value."""

from collections.abc import Collection, Mapping
from typing import Final

from supervisor.core.control.paging import BatchCursor
from supervisor.core.model.result_ids import ResultId
from supervisor.dashboard.error_pages import RequestRefused

_MAX_TEXT_CHARS: Final = 1_000
_MAX_BIGINT: Final = 2**63 - 1
_MAX_EPOCH_S: Final = 2**37


def text(params: Mapping[str, str], name: str, *, exact: bool = False) -> str | None:
    """A text, or None if it is empty. Only an *exact* one keeps the spaces around it."""
    value = params.get(name, "") if exact else params.get(name, "").strip()
    if "\0" in value:
        raise RequestRefused(400, f"{name} contains a NUL character, which no job can contain")
    if len(value) > _MAX_TEXT_CHARS:
        raise RequestRefused(400, f"{name} has {len(value)} characters, but at most {_MAX_TEXT_CHARS} are allowed")
    return value or None


def choice(params: Mapping[str, str], name: str, choices: Collection[str]) -> str | None:
    """One of *choices*, or None."""
    value = params.get(name, "").strip().lower()
    if value and value not in choices:
        raise RequestRefused(400, f"{name} must be one of {', '.join(choices)}")
    return value or None


def command(fields: Mapping[str, str], *commands: str) -> str:
    """The field `order` of a form, which must be one of *commands*."""
    if (order := fields.get("order", "")) not in commands:
        raise RequestRefused(400, f"The command must be one of {', '.join(commands)}.")
    return order


def number(
    params: Mapping[str, str], name: str, description: str = "a job's id", maximum: int = _MAX_BIGINT
) -> int | None:
    """A whole number from 0 to *maximum*, or None."""
    value = params.get(name, "").strip()
    if not value:
        return None
    if not (value.isascii() and value.isdigit()) or len(value) > 19 or int(value) > maximum:
        raise RequestRefused(400, f"{name} must be {description}")
    return int(value)


def job_id(params: Mapping[str, str]) -> int | None:
    """The parameter `id`, or None. The id of a Django task's result stands for its job."""
    parts = ResultId.parse(params.get("id", "").strip())
    return parts.job_id if parts is not None and parts.database is None else number(params, "id")


def batch_cursor(params: Mapping[str, str]) -> BatchCursor | None:
    """The jobs that a question has counted, and how far its command has got. None if there was no question."""
    upto, at = number(params, "upto"), number(params, "at", "seconds since 1970", _MAX_EPOCH_S)
    if upto is None or at is None:
        return None
    return BatchCursor(upto, at, number(params, "round", "0 or 1", 1) or 0, number(params, "after") or 0)
