"""Detects arguments that would change on their way to the handler, by comparing them after a JSON round trip.

    value --its declared type--> JSON text --the same type--> the same value, or another one

Serialization can lose data silently. A union is parsed as its first matching member. A secret is written as asterisks.
A model drops the fields that a subclass has added. The keys of an untyped dict become strings.

Always true: `change` returns None only if the value is read back equal, or in a documented form. Those forms apply to
untyped values (Any, a bare dict or list): dates, times, UUIDs, decimals, paths and the like arrive as strings, enums as
their value, models and dataclasses as mappings, and tuples and sets as lists. No message quotes a value.

Elsewhere: encoding and decoding (signature.py); which JSON can be stored (payload.py).
"""

from __future__ import annotations

import collections.abc
import dataclasses
import typing
from collections.abc import Mapping
from datetime import date, datetime, time, timedelta
from enum import Enum
from functools import lru_cache
from types import UnionType
from typing import Annotated, Any, Final, TypeVar
from uuid import UUID

from pydantic import BaseModel, Secret, SecretBytes, SecretStr
from pydantic_core import to_jsonable_python
from typing_extensions import is_typeddict

_SECRETS: Final = (SecretStr, SecretBytes, Secret)
_LISTS: Final = (list, tuple, set, frozenset, collections.deque)
_UNTYPED: Final = (Any, object)

_MASKED: Final = (
    "is a secret, so only asterisks would be stored: pass a reference to the secret, or its plain value if that may "
    "be stored in the database"
)


def change(sent: object, read: object, annotation: object) -> tuple[str, str] | None:
    """Return where and how *read* differs from *sent*. *annotation* is the declared type of the parameter or field.

    Returns:
        A path below the value, such as ".items[3]", and the reason; None if nothing is lost.
    """
    return _change(sent, read, _untyped(annotation))


def secret_in(value: object, depth: int = 32) -> tuple[str, str] | None:
    """Return where *value* has a secret, and the reason for refusing it, as `change` does. None if it has none."""
    if isinstance(value, _SECRETS):
        return "", _MASKED
    parts: list[tuple[str, object]] = []
    if (fields := _fields(value)) is not None:
        parts = [(f".{name}", getattr(value, name, None)) for name in fields]
    elif isinstance(value, Mapping):
        parts = [(f".{key}", member) for key, member in value.items()]
    elif isinstance(value, _LISTS):
        parts = [(f"[{index}]", member) for index, member in enumerate(value)]
    for path, member in parts if depth else ():
        if (found := secret_in(member, depth - 1)) is not None:
            return path + found[0], found[1]
    return None


def _change(sent: object, read: object, untyped: bool) -> tuple[str, str] | None:
    """Like `change`. *untyped* says whether the declared type accepts any value here."""
    fields = _fields(sent)
    if fields is not None:
        return _of_fields(sent, fields, read, untyped)
    if isinstance(sent, Mapping) and isinstance(read, Mapping):
        return _of_mapping(sent, read, untyped)
    if isinstance(sent, set | frozenset) and isinstance(read, set | frozenset):
        return None if sent == read else ("", "would arrive with other members")
    if isinstance(sent, _LISTS) and isinstance(read, _LISTS) and len(sent) == len(read):
        for index, (member, other) in enumerate(zip(sent, read, strict=True)):
            found = _change(member, other, untyped)
            if found is not None:
                return f"[{index}]{found[0]}", found[1]
        return None
    if _same(sent, read) or (untyped and _is_usual_form(sent, read)):
        return None
    if isinstance(sent, _SECRETS):
        return "", _MASKED
    if type(sent) is type(read):
        return "", "would change when it is converted to JSON and back"
    return "", f"is a {type(sent).__name__}, and would arrive as {type(read).__name__}: declare one exact type"


def _fields(value: object) -> Mapping[str, object] | None:
    """Return the serialized fields of a model or dataclass with their annotations, or None for other values."""
    if isinstance(value, BaseModel):
        fields = {name: field.annotation for name, field in type(value).model_fields.items() if not field.exclude}
        return {**fields, **dict.fromkeys(value.__pydantic_extra__ or {}, Any)}
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        hints = _hints(type(value))
        return {field.name: hints.get(field.name, Any) for field in dataclasses.fields(value)}
    return None


def _hints(owner: Any) -> dict[str, Any]:
    try:
        return typing.get_type_hints(owner, include_extras=True)
    except Exception:  # names that only type checkers import
        return {}


def _of_fields(sent: object, fields: Mapping[str, object], read: object, untyped: bool) -> tuple[str, str] | None:
    if untyped and isinstance(read, Mapping):
        plain = sent.model_dump(by_alias=True) if isinstance(sent, BaseModel) else dataclasses.asdict(sent)  # type: ignore[call-overload]
        return _change(plain, read, untyped)
    if not isinstance(sent, type(read)):
        return "", f"is a {type(sent).__name__}, and would arrive as {type(read).__name__}: add a field that differs"
    for name, annotation in fields.items():
        if not hasattr(read, name):
            return f".{name}", f"is not a field of {type(read).__name__}, the declared type, and would be lost"
        found = change(getattr(sent, name), getattr(read, name), annotation)
        if found is not None:
            return f".{name}{found[0]}", found[1]
    return None


def _of_mapping(sent: Mapping[Any, object], read: Mapping[Any, object], untyped: bool) -> tuple[str, str] | None:
    for key, value in sent.items():
        if key not in read:
            if isinstance(key, str):
                return "", "has a key that would be lost"
            kind = type(key).__name__
            return "", f"has a key of type {kind}, which would arrive as text: declare it, as in dict[{kind}, ...]"
        found = _change(value, read[key], untyped)
        if found is not None:
            return f".{key}{found[0]}" if isinstance(key, str) else f"[?]{found[0]}", found[1]
    return None if len(sent) == len(read) else ("", "would arrive with more keys")


def _same(sent: object, read: object) -> bool:
    """Whether *read* is the value *sent*: equal, and of the same type or a base type of it."""
    if isinstance(sent, datetime) and isinstance(read, datetime):
        # During the repeated hour of a DST change, datetimes in different zones never compare equal.
        return sent.utcoffset() == read.utcoffset() and _on_the_clock(sent) == _on_the_clock(read)
    if isinstance(sent, float) and isinstance(read, int | float):
        return sent == read or (sent != sent and read != read)
    if not isinstance(sent, type(read)):
        return False
    try:
        return type(sent).__eq__ is object.__eq__ or bool(sent == read)  # without __eq__ the values cannot be compared
    except Exception:  # raised by the user's type
        return False


def _on_the_clock(moment: datetime) -> datetime:
    return moment.replace(tzinfo=None, fold=0)


def _is_usual_form(sent: object, read: object) -> bool:
    """Whether *read* is the documented form of *sent* where no type is declared."""
    if isinstance(sent, Enum):
        return _change(sent.value, read, True) is None
    if not isinstance(read, str) or isinstance(sent, bytes | bytearray | memoryview | SecretStr | SecretBytes | Secret):
        return False
    if isinstance(sent, datetime | date | time | timedelta | UUID):
        return bool(to_jsonable_python(sent) == read)
    return str(sent) == read


def _untyped(annotation: object) -> bool:
    """Whether *annotation* has a part that accepts any value. Models and dataclasses are checked field by field."""
    try:
        return _cached_untyped(annotation)
    except TypeError:  # not hashable: metadata of Annotated
        return _find_untyped(annotation)


def _find_untyped(annotation: Any) -> bool:
    if annotation in _UNTYPED or isinstance(annotation, TypeVar):
        return True
    value = getattr(annotation, "__value__", None)  # of `type Name = ...`
    if value is not None:
        return _untyped(value)
    origin, parts = typing.get_origin(annotation), typing.get_args(annotation)
    if origin is Annotated:
        return _untyped(parts[0])
    if origin in (typing.Union, UnionType):
        return any(_untyped(part) for part in parts)
    if origin is None:
        if is_typeddict(annotation) or hasattr(annotation, "_field_defaults"):  # or a NamedTuple
            return any(_untyped(part) for part in _hints(annotation).values() or [Any])
        return (
            isinstance(annotation, type)
            and issubclass(annotation, (*_LISTS, Mapping, collections.abc.Iterable))
            and (not issubclass(annotation, str | bytes | bytearray | BaseModel | Enum))
        )
    return any(_untyped(part) for part in parts if part is not Ellipsis)


_cached_untyped = lru_cache(1024)(_find_untyped)
