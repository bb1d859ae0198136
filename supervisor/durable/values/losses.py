"""What a step's value would lose on its way through JSON, although its type says otherwise.

Always true: plain JSON in place of a tuple, a date or an object without a declared type is no loss. The manual says so.

Elsewhere: writing and reading values (forms.py); a value that cannot be stored (calls/step.py).
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator, Mapping
from typing import Any, Final

from pydantic import BaseModel

_SCALARS: Final = frozenset({str, int, float, bool, type(None)})


def first_loss(value: object, read: object) -> str | None:
    """What differs in *read*, which is *value* after it was stored, and the remedy. It quotes no value."""
    return next(_losses(value, read, "the value"), None)


def _losses(value: Any, read: Any, path: str) -> Iterator[str]:
    if type(value) in _SCALARS and type(read) is type(value):
        return
    if hasattr(type(value), "get_secret_value"):
        if type(read) is not type(value) or read.get_secret_value() != value.get_secret_value():
            yield f"{path} is a secret, which is written as asterisks: read it outside of steps, or return its text"
    elif (fields := _fields(value)) is not None:
        yield from _in_fields(value, fields, read, path)
    elif isinstance(value, list | tuple) and isinstance(read, list | tuple):
        for index, (one, other) in enumerate(zip(value, read, strict=False)):
            if type(one) not in _SCALARS:
                yield from _losses(one, other, f"{path}[{index}]")
    elif isinstance(value, Mapping) and isinstance(read, Mapping):
        for one, other in zip(value.values(), read.values(), strict=False):
            if type(one) not in _SCALARS:
                yield from _losses(one, other, f"{path}[...]")


def _in_fields(value: Any, fields: list[str], read: Any, path: str) -> Iterator[str]:
    if isinstance(read, Mapping):  # it has no declared type
        for name in fields:
            if name in read:
                yield from _losses(getattr(value, name, None), read[name], f"{path}.{name}")
    elif type(read) is not type(value):
        if _fields(read) is not None and isinstance(value, type(read)):
            given, declared = type(value).__name__, type(read).__name__
            yield f"{path} is a {given}, and would come back as a {declared}: name {given} in the return type"
    else:
        for name in fields:
            one, other = getattr(value, name, None), getattr(read, name, None)
            if _is_left_out(value, name) and one != other:
                yield f"{path}.{name} is not written or not read, and would get its default: make it an ordinary field"
            elif type(one) in _SCALARS and type(other) in _SCALARS and one != other and one == one:
                yield f"{path}.{name} would come back with another value: see its aliases, serializers and validators"
            else:
                yield from _losses(one, other, f"{path}.{name}")


def _fields(value: object) -> list[str] | None:
    if isinstance(value, BaseModel):
        return list(type(value).model_fields)
    return [one.name for one in dataclasses.fields(value)] if dataclasses.is_dataclass(value) else None


def _is_left_out(value: Any, name: str) -> bool:
    if isinstance(value, BaseModel):
        return bool(type(value).model_fields[name].exclude)
    return not value.__dataclass_fields__[name].init
