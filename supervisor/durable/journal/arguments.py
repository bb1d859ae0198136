"""Which arguments of a step a strict run compares with those of earlier runs.

Always true: only data counts. Any other object, such as a client, may differ, and none of its code is run.
"""

from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import PurePath
from typing import Any, Final
from uuid import UUID

from pydantic import BaseModel

_SCALARS: Final = (str, int, float, bytes, Decimal, UUID, date, time, timedelta, PurePath, Enum)
_DEEPEST: Final = 6


def data_of(value: Any, depth: int = 0) -> Any:
    """*value* with None in place of all but scalars, collections, pydantic models and frozen dataclasses."""
    kind = type(value)
    if issubclass(kind, _SCALARS):
        return value
    if depth > _DEEPEST:
        return None
    if issubclass(kind, tuple) or kind is list:
        return tuple([data_of(one, depth + 1) for one in value])
    if kind in (set, frozenset):
        return frozenset(one for one in value if issubclass(type(one), _SCALARS))
    if kind is dict:
        return {key: data_of(one, depth + 1) for key, one in list(value.items()) if issubclass(type(key), _SCALARS)}
    if issubclass(kind, BaseModel):
        return data_of({name: vars(value).get(name) for name in value.model_fields_set}, depth)
    if getattr(getattr(kind, "__dataclass_params__", None), "frozen", False):
        return data_of({name: getattr(value, name, None) for name in kind.__dataclass_fields__}, depth)
    return None
