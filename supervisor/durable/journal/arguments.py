"""Defines which step arguments a strict replay compares with the recorded call.

Always true: only data is compared. Any other object, such as a client, may differ, and none of its code is run.

A digest covers every field of a dataclass, and is the same in all releases. A step also records its `Fields`, so that
a deploy or a rollback can add or remove a field that has a default.
"""

from dataclasses import MISSING
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import PurePath
from typing import Any, Final, TypeAlias
from uuid import UUID

from pydantic import BaseModel

from supervisor.durable.journal.origin import part_of

_PLAIN: Final = frozenset({str, int, float, bool, bytes})
_SCALARS: Final = (str, int, float, bytes, Decimal, UUID, date, time, timedelta, PurePath, Enum)
_DEEPEST: Final = 8
_REQUIRED: Final = ""

Fields: TypeAlias = dict[str, str]
"""A digest for each dataclass field that has a default, by "Class.field", and one for all other data."""
_Defaults: TypeAlias = dict[str, list[str]]


class DigestWithFields(str):
    """The digest of arguments that contain a dataclass field with a default."""

    fields: Fields


def digest_of_data(salt: int, args: tuple[Any, ...], key: str | None) -> str:
    """The digest of the scalars, collections, pydantic models and frozen dataclasses among *args*."""
    defaults: _Defaults = {}
    data = args if _PLAIN.issuperset(map(type, args)) else _data(args, 0, defaults, whole=True)
    text = f"{part_of(salt, repr(data) if args else '', key)}.."
    if not defaults:
        return text
    digest, defaults = DigestWithFields(text), {}
    digest.fields = {_REQUIRED: f"{part_of(salt, repr(_data(args, 0, defaults, whole=False)), key)}.."}
    digest.fields |= {name: part_of(salt, repr(sorted(values)), key) for name, values in defaults.items()}
    return digest


def as_recorded(digest: str, recorded: str, fields: Fields | None) -> str:
    """Return *recorded* if *digest* differs from it only by added or removed fields with defaults, or else *digest*."""
    old = fields or {_REQUIRED: recorded}
    new = digest.fields if isinstance(digest, DigestWithFields) else {_REQUIRED: digest}
    removed, added = (
        {name.partition(".")[0] for name in first.keys() - two} for first, two in ((old, new), (new, old))
    )
    is_other_class = removed and added and removed.isdisjoint(added)
    is_same = (removed or added) and not is_other_class and all(old[name] == new[name] for name in old.keys() & new)
    return recorded if is_same else digest


def _data(value: Any, depth: int, defaults: _Defaults, *, whole: bool) -> Any:
    """Return the data in *value*. Unless *whole*, the fields that have a default are moved into *defaults*."""
    kind = type(value)
    if kind in _PLAIN:
        return value
    if issubclass(kind, _SCALARS):
        return str(value)
    if depth > _DEEPEST:
        return None
    if issubclass(kind, tuple) or kind is list:
        return tuple([_data(member, depth + 1, defaults, whole=whole) for member in value])
    if kind in (set, frozenset, dict):
        members = list(value.items() if kind is dict else value)
        return sorted(repr(_data(member, depth + 1, defaults, whole=whole)) for member in members)
    if issubclass(kind, BaseModel):  # only fields that were set: a default, such as the time, may differ per run
        return _data({name: vars(value).get(name) for name in value.model_fields_set}, depth, defaults, whole=whole)
    if getattr(getattr(kind, "__dataclass_params__", None), "frozen", False):
        given = {name: getattr(value, name, None) for name in kind.__dataclass_fields__}
        for name, field in kind.__dataclass_fields__.items():
            if field.default is not MISSING or field.default_factory is not MISSING:
                values = defaults.setdefault(f"{kind.__name__}.{name}", [])
                if not whole:
                    values.append(repr(_data(given.pop(name), depth + 2, defaults, whole=False)))
        return _data(given, depth, defaults, whole=whole)
    return None
