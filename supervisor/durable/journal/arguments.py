"""Defines which step arguments a strict replay compares with the recorded call.

Always true: only data is compared. Any other object, such as a client, may differ, and none of its code is run.
"""

from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import PurePath
from typing import Any, Final
from uuid import UUID

from pydantic import BaseModel

from supervisor.durable.journal.origin import part_of

_PLAIN: Final = frozenset({str, int, float, bool, bytes})
_SCALARS: Final = (str, int, float, bytes, Decimal, UUID, date, time, timedelta, PurePath, Enum)
_DEEPEST: Final = 8


def digest_of_data(salt: int, args: tuple[Any, ...], key: str | None) -> str:
    """The digest of the scalars, collections, pydantic models and frozen dataclasses among *args*."""
    data = args if _PLAIN.issuperset(map(type, args)) else _data(args, 0)
    return f"{part_of(salt, repr(data) if args else '', key)}.."


def _data(value: Any, depth: int) -> Any:
    kind = type(value)
    if kind in _PLAIN:
        return value
    if issubclass(kind, _SCALARS):
        return str(value)
    if depth > _DEEPEST:
        return None
    if issubclass(kind, tuple) or kind is list:
        return tuple([_data(one, depth + 1) for one in value])
    if kind in (set, frozenset, dict):
        return sorted(repr(_data(one, depth + 1)) for one in list(value.items() if kind is dict else value))
    if issubclass(kind, BaseModel):  # only fields that were set: a default, such as the time, may differ per run
        return _data({name: vars(value).get(name) for name in value.model_fields_set}, depth)
    if getattr(getattr(kind, "__dataclass_params__", None), "frozen", False):
        return _data({name: getattr(value, name, None) for name in kind.__dataclass_fields__}, depth)
    return None
