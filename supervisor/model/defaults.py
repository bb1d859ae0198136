"""The JSON form of a parameter's default, for a key template or a `ChildJob`.

Always true: only plain data is read in advance. Any other default may be a proxy or a lazy object, so it is read only
when its value is needed. An iterator is never read, because the function would then find it empty.

Elsewhere: filling in templates (keys.py).
"""

import json
from collections.abc import Iterator, Mapping
from contextlib import suppress
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import PurePath
from types import NoneType
from typing import Any, Final
from uuid import UUID

from pydantic_core import to_jsonable_python

from supervisor.errors import InvalidJob
from supervisor.model.payload import MAX_DEPTH, encode

_PLAIN_CLASSES: Final = (NoneType, str, int, float, bytes, Enum, Decimal, UUID, date, time, timedelta, PurePath)


def with_default(argument: Mapping[str, Any], value: object) -> Mapping[str, Any]:
    """Return the description *argument* with the entry `default`, unless *value* has no JSON form."""
    return {**argument, **_default_entry(value)} if _is_plain(value, 0) else _UnreadDefault(argument, value)


def json_form(value: object) -> list[Any]:
    """Return [the default *value* as plain JSON data], or [] if it has no such form."""
    from supervisor.model.losses import has_iterator  # a producer without handlers does not load pydantic

    with suppress(Exception):  # a proxy raises whatever it likes, and then the job must give a value
        if not has_iterator(value):
            return [to_jsonable_python(value, bytes_mode="base64")]
    return []


class _UnreadDefault(Mapping[str, Any]):
    """An argument's description, which reads the default only if that entry is asked for."""

    def __init__(self, others: Mapping[str, Any], value: object) -> None:
        self._others = others
        self._value = value

    def __getitem__(self, key: str) -> Any:
        return (_default_entry(self._value) if key == "default" else self._others)[key]

    def __iter__(self) -> Iterator[str]:
        return iter([*self._others, *_default_entry(self._value)])

    def __len__(self) -> int:
        return len(self._others) + len(_default_entry(self._value))


def _default_entry(value: object) -> dict[str, Any]:
    for plain in json_form(value):
        with suppress(InvalidJob):  # it cannot be stored
            return dict(json.loads(encode({"default": plain})))
    return {}


def _is_plain(value: Any, depth: int) -> bool:
    cls = type(value)  # isinstance() would load a lazy object
    if cls in (list, tuple, set, frozenset, dict):
        members = value.items() if cls is dict else value
        return depth < MAX_DEPTH and all(_is_plain(member, depth + 1) for member in members)
    return issubclass(cls, _PLAIN_CLASSES)
