"""Validates and normalizes the `item` of a step: `job.step("charge", charge, order, item=order.id)`.

Always true: equal items have the same stored form in every process and release.
"""

import json
import re
from datetime import date
from decimal import Decimal
from enum import Enum
from numbers import Integral
from pathlib import PurePath
from uuid import UUID

from supervisor.errors import InvalidJob

Item = str | int | UUID | date | Decimal | Enum | PurePath | tuple[object, ...]
MAX_ITEM_CHARS = 2048


def check_item(item: object) -> int | str:
    """Return the stored form of *item*, an integer or a string. Raises InvalidJob."""
    normalized = _normalize(item)
    if isinstance(normalized, str) and re.search("[\\0\\ud800-\\udfff]", normalized):  # PostgreSQL cannot read these
        normalized = ascii(normalized)
    if len(str(normalized)) > MAX_ITEM_CHARS:
        raise InvalidJob("item", f"has {len(str(normalized))} characters, the limit is {MAX_ITEM_CHARS}: give its id")
    return normalized


def item_prefixes(item: int | str) -> list[tuple[str, ...]]:
    """Return every prefix of the stored *item*, as strings: for (7, "a"), these are ("7",) and ("7", "a")."""
    try:
        parts = json.loads(item) if isinstance(item, str) and item.startswith('["') else [item]
    except ValueError:  # a string that only looks like a stored tuple
        parts = [item]
    return [tuple(map(str, parts[: end + 1])) for end in range(len(parts))]


def _normalize(item: object) -> int | str:
    if isinstance(item, Enum):
        return _normalize(item.value)
    if isinstance(item, Integral):
        return int(item)
    if isinstance(item, str | UUID | date | Decimal | PurePath):
        return str(item)
    if isinstance(item, tuple | list):  # a tuple comes back from a step as a list
        return json.dumps([None if part is None else str(_normalize(part)) for part in item], ensure_ascii=False)
    allowed = "a string, an integer, a UUID, a date, a path, an enum or a tuple of these"
    raise InvalidJob("item", f"must be {allowed}, not {type(item).__name__}: give its id")
