"""Detects data that the result of a step or a child job would silently lose in a round trip through JSON.

Always true: getting plain JSON back for a tuple, a date or an object without a declared type does not count as a loss.
Only a workflow rejects that too.

Elsewhere: encoding and decoding (return_values.py); a result that cannot be stored (durable/calls/step.py).
"""

from __future__ import annotations

import dataclasses
from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Set
from itertools import repeat
from typing import Any, Final

from pydantic import BaseModel

_SCALARS: Final = frozenset({str, int, float, bool, type(None)})
PLAIN_DATA: Final = (
    "Return plain data, such as an id, a dataclass or a pydantic model. For an ORM object, return its id, and load it "
    "again in the step that needs it"
)
_UNIONS: Final = "A union with str is not enough, because JSON stores both types as a string. "
_ROWS: Final = (
    "For a dict with values of several types, such as a row, declare a TypedDict (from typing_extensions on Python "
    "3.11), or return a tuple and declare it like tuple[int, Decimal]. "
)


def is_same_plain_data(value: Any, read: Any) -> bool:
    """Return whether both are scalars, lists and dicts of the same types. The checks below find nothing in those."""
    kind = type(value)
    if kind is not type(read) or kind not in (list, dict):
        return kind is type(read) and kind in _SCALARS
    if kind is dict:
        value, read = [*value, *value.values()], [*read, *read.values()]
    kinds = [*map(type, value)]
    return kinds == [*map(type, read)] and (_SCALARS.issuperset(kinds) or all(map(is_same_plain_data, value, read)))


def first_loss(value: object, read: object) -> str | None:
    """Describe the first loss between *value* and its round trip *read*, with a remedy. No data is quoted."""
    return next(_losses(value, read, "the value"), None)


def first_type_change(value: Any, read: Any, path: str = "the value", *, in_dict: bool = False) -> str | None:
    """Describe the first type change between *value* and its round trip *read*. An int may become a float."""
    kind, other = type(value), type(read)
    if hasattr(kind, "_sa_class_manager"):  # it may be a dataclass or a pydantic model, but would lose its session
        return f"{path} is an ORM object. {PLAIN_DATA}"
    if kind is not other and (kind, other) != (int, float):
        return (
            f"{path} is of type {kind.__name__}, and would come back as {other.__name__} in a replay. Declare its "
            "exact type in the function's return annotation, or convert the value. "
            f"{_UNIONS if other is str else ''}{_ROWS if in_dict else ''}"
            "If the function is from a library, wrap it in one of your own"
        )
    parts: Iterable[tuple[Any, Any, str]] = ()
    if (fields := _fields(value)) is not None:
        parts = ((getattr(value, name, None), getattr(read, name, None), f"{path}.{name}") for name in fields)
    elif isinstance(value, Mapping):
        parts = zip([*value, *value.values()], [*read, *read.values()], repeat(f"{path}[...]"))
    elif isinstance(value, Set):
        parts = zip(sorted(value, key=str), sorted(read, key=str), repeat(f"{path}[...]"))
    elif isinstance(value, list | tuple | deque):
        parts = zip(value, read, repeat(f"{path}[...]"))
    changed = (part for part in parts if type(part[0]) not in _SCALARS or type(part[0]) is not type(part[1]))
    return next(filter(None, (first_type_change(*part, in_dict=isinstance(value, Mapping)) for part in changed)), None)


def _losses(value: Any, read: Any, path: str) -> Iterator[str]:
    if type(value) in _SCALARS and type(read) is type(value):
        return
    if hasattr(type(value), "get_secret_value"):
        if type(read) is not type(value) or read.get_secret_value() != value.get_secret_value():
            yield (
                f"{path} is a secret, which would be stored as asterisks. Read the secret outside of steps, or return "
                "its text"
            )
    elif (fields := _fields(value)) is not None:
        yield from _in_fields(value, fields, read, path)
    elif isinstance(value, list | tuple) and isinstance(read, list | tuple):
        for index, (member, other) in enumerate(zip(value, read, strict=False)):
            if type(member) not in _SCALARS:
                yield from _losses(member, other, f"{path}[{index}]")
    elif isinstance(value, Mapping) and isinstance(read, Mapping):
        for member, other in zip(value.values(), read.values(), strict=False):
            if type(member) not in _SCALARS:
                yield from _losses(member, other, f"{path}[...]")


def _in_fields(value: Any, fields: list[str], read: Any, path: str) -> Iterator[str]:
    if isinstance(read, Mapping):  # it has no declared type
        for name in fields:
            if name in read:
                yield from _losses(getattr(value, name, None), read[name], f"{path}.{name}")
    elif type(read) is not type(value):
        if _fields(read) is not None and isinstance(value, type(read)):
            given, declared = type(value).__name__, type(read).__name__
            yield (
                f"{path} is a {given}, and would come back as a {declared} in a replay. Add {given} to the return "
                "annotation"
            )
    else:
        for name in fields:
            one, other = getattr(value, name, None), getattr(read, name, None)
            if _is_left_out(value, name) and one != other:
                yield (
                    f"{path}.{name} is excluded from serialization or from __init__, so a replay would get its "
                    "default. Make it an ordinary field"
                )
            elif type(one) in _SCALARS and type(other) in _SCALARS and one != other and one == one:
                yield (
                    f"{path}.{name} would have a different value in a replay. Check its aliases, serializers and "
                    "validators"
                )
            else:
                yield from _losses(one, other, f"{path}.{name}")


def _fields(value: object) -> list[str] | None:
    if isinstance(value, BaseModel):
        return list(type(value).model_fields)
    return [field.name for field in dataclasses.fields(value)] if dataclasses.is_dataclass(value) else None


def _is_left_out(value: Any, name: str) -> bool:
    if isinstance(value, BaseModel):
        return bool(type(value).model_fields[name].exclude)
    return not value.__dataclass_fields__[name].init
