"""Detects arguments that would change on their way to the handler, by comparing them after a JSON round trip.

    value --its declared type--> JSON text --the same type--> the same value, or another one

Serialization can lose data silently. A union is parsed as its first matching member. A secret is written as asterisks.
A model drops the fields that a subclass has added. The keys of an untyped dict become strings.

Always true: `find_difference` returns None only if the value is read back equal, or in a documented form. Those forms
apply to untyped values (Any, a bare dict or list): dates, times, UUIDs, decimals, paths and the like arrive as strings,
enums as their value, models and dataclasses as mappings, and tuples and sets as lists. No message quotes a value.

Elsewhere: encoding and decoding (signature.py); which JSON can be stored (payload.py).
"""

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

_MASKED_REASON: Final = (
    "is a secret, so only asterisks would be stored: pass a reference to the secret, or its plain value if that may "
    "be stored in the database"
)


def find_difference(sent: object, received: object, annotation: object) -> tuple[str, str] | None:
    """Return where and how *received* differs from *sent*. *annotation* is the declared type of the parameter or field.

    Returns:
        A path below the value, such as ".items[3]", and the reason; None if nothing is lost.
    """
    return _change(sent, received, _is_untyped(annotation))


def find_secret(value: object, depth: int = 32) -> tuple[str, str] | None:
    """Return where *value* has a secret, and why it is refused, as `find_difference` does. None if it has none."""
    if isinstance(value, _SECRETS):
        return "", _MASKED_REASON
    parts: list[tuple[str, object]] = []
    if (fields := _fields(value)) is not None:
        parts = [(f".{name}", getattr(value, name, None)) for name in fields]
    elif isinstance(value, Mapping):
        parts = [(f".{key}", member) for key, member in value.items()]
    elif isinstance(value, _LISTS):
        parts = [(f"[{index}]", member) for index, member in enumerate(value)]
    for path, member in parts if depth else ():
        if (problem := find_secret(member, depth - 1)) is not None:
            return path + problem[0], problem[1]
    return None


def _change(sent: object, received: object, untyped: bool) -> tuple[str, str] | None:
    """Like `find_difference`. *untyped* says whether the declared type accepts any value here."""
    fields = _fields(sent)
    if fields is not None:
        return _change_in_fields(sent, fields, received, untyped)
    if isinstance(sent, Mapping) and isinstance(received, Mapping):
        return _change_in_mapping(sent, received, untyped)
    if isinstance(sent, set | frozenset) and isinstance(received, set | frozenset):
        return None if sent == received else ("", "would arrive with other members")
    if isinstance(sent, _LISTS) and isinstance(received, _LISTS) and len(sent) == len(received):
        for index, (member, other) in enumerate(zip(sent, received, strict=True)):
            problem = _change(member, other, untyped)
            if problem is not None:
                return f"[{index}]{problem[0]}", problem[1]
        return None
    if _is_same_value(sent, received) or (untyped and _is_documented_form(sent, received)):
        return None
    if isinstance(sent, _SECRETS):
        return "", _MASKED_REASON
    if type(sent) is type(received):
        return "", "would change when it is converted to JSON and back"
    return "", f"is a {type(sent).__name__}, and would arrive as {type(received).__name__}: declare one exact type"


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


def _change_in_fields(
    sent: object, fields: Mapping[str, object], received: object, untyped: bool
) -> tuple[str, str] | None:
    if untyped and isinstance(received, Mapping):
        plain = sent.model_dump(by_alias=True) if isinstance(sent, BaseModel) else dataclasses.asdict(sent)  # type: ignore[call-overload]
        return _change(plain, received, untyped)
    if not isinstance(sent, type(received)):
        return (
            "",
            f"is a {type(sent).__name__}, and would arrive as {type(received).__name__}: add a field that differs",
        )
    for name, annotation in fields.items():
        if not hasattr(received, name):
            return f".{name}", f"is not a field of {type(received).__name__}, the declared type, and would be lost"
        problem = find_difference(getattr(sent, name), getattr(received, name), annotation)
        if problem is not None:
            return f".{name}{problem[0]}", problem[1]
    return None


def _change_in_mapping(
    sent: Mapping[Any, object], received: Mapping[Any, object], untyped: bool
) -> tuple[str, str] | None:
    for key, value in sent.items():
        if key not in received:
            if isinstance(key, str):
                return "", "has a key that would be lost"
            kind = type(key).__name__
            return "", f"has a key of type {kind}, which would arrive as text: declare it, as in dict[{kind}, ...]"
        problem = _change(value, received[key], untyped)
        if problem is not None:
            return f".{key}{problem[0]}" if isinstance(key, str) else f"[?]{problem[0]}", problem[1]
    return None if len(sent) == len(received) else ("", "would arrive with more keys")


def _is_same_value(sent: object, received: object) -> bool:
    """Whether *received* is the value *sent*: equal, and of the same type or a base type of it."""
    if isinstance(sent, datetime) and isinstance(received, datetime):
        # During the repeated hour of a DST change, datetimes in different zones never compare equal.
        return sent.utcoffset() == received.utcoffset() and _wall_clock(sent) == _wall_clock(received)
    if isinstance(sent, float) and isinstance(received, int | float):
        return sent == received or (sent != sent and received != received)
    if not isinstance(sent, type(received)):
        return False
    try:
        # Without __eq__ the values cannot be compared.
        return type(sent).__eq__ is object.__eq__ or bool(sent == received)
    except Exception:  # raised by the user's type
        return False


def _wall_clock(moment: datetime) -> datetime:
    return moment.replace(tzinfo=None, fold=0)


def _is_documented_form(sent: object, received: object) -> bool:
    """Whether *received* is the documented form of *sent* where no type is declared."""
    if isinstance(sent, Enum):
        return _change(sent.value, received, True) is None
    if not isinstance(received, str) or isinstance(
        sent, bytes | bytearray | memoryview | SecretStr | SecretBytes | Secret
    ):
        return False
    if isinstance(sent, datetime | date | time | timedelta | UUID):
        return bool(to_jsonable_python(sent) == received)
    return str(sent) == received


def _is_untyped(annotation: object) -> bool:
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
        return _is_untyped(value)
    origin = typing.get_origin(annotation)
    parts = typing.get_args(annotation)
    if origin is Annotated:
        return _is_untyped(parts[0])
    if origin in (typing.Union, UnionType):
        return any(_is_untyped(part) for part in parts)
    if origin is None:
        if is_typeddict(annotation) or hasattr(annotation, "_field_defaults"):  # or a NamedTuple
            return any(_is_untyped(part) for part in _hints(annotation).values() or [Any])
        return (
            isinstance(annotation, type)
            and issubclass(annotation, (*_LISTS, Mapping, collections.abc.Iterable))
            and (not issubclass(annotation, str | bytes | bytearray | BaseModel | Enum))
        )
    return any(_is_untyped(part) for part in parts if part is not Ellipsis)


_cached_untyped = lru_cache(1024)(_find_untyped)
