"""Converts the values of everyday code to plain ones, where nothing is lost.

    resolve_lazy_objects  the lazy results of Django and SQLAlchemy become lists, dicts and strings
    has_same_data         whether a value has only changed its class, as from a tuple to a list, or from 0 to Decimal(0)

Always true: neither library is imported here.

Elsewhere: converting to a declared type (return_values.py); results that are refused (losses.py).
"""

import dataclasses
from collections import deque
from collections.abc import Collection, Mapping, Set, ValuesView
from functools import lru_cache
from typing import Any, Final, get_origin

from pydantic import BaseModel

from supervisor.model.payload import MAX_DEPTH

_SCALARS: Final = frozenset({str, int, float, bool, type(None)})
#: What the instances of a class become, by its library and its name.
_PLAIN_FORMS: Final = {
    ("django", "QuerySet"): "rows",
    ("django", "Promise"): "lazy",
    ("django", "TaskResult"): "id",
    ("django_tasks", "TaskResult"): "id",
    ("sqlalchemy", "Result"): "rows",
    ("sqlalchemy", "ScalarResult"): "rows",
    ("sqlalchemy", "MappingResult"): "rows",
    ("sqlalchemy", "Row"): "rows",
    ("sqlalchemy", "RowMapping"): "dict",
}


@lru_cache(1024)
def _plain_form(cls: type) -> str | None:
    forms = (_PLAIN_FORMS.get((base.__module__.partition(".")[0], base.__name__)) for base in cls.__mro__)
    return next(filter(None, forms), None)


def type_without_lazy_objects(annotation: Any) -> Any:
    """Return the type of a value after `resolve_lazy_objects`. Only the result of a Django task changes its type."""
    cls = get_origin(annotation) or annotation
    return str if isinstance(cls, type) and _plain_form(cls) == "id" else annotation


def resolve_lazy_objects(value: Any) -> Any:
    """Return *value* without the lazy objects of ORMs. This may run a query, so call it where the value was made.

    A value that cannot be fetched is returned as it is, and is then refused as a result that cannot be stored. Raising
    would retry a function that has already had its effect.
    """
    try:
        return _fetched(value, 0)
    except Exception:
        return value


def _fetched(value: Any, depth: int) -> Any:
    cls: Any = type(value)
    if cls in _SCALARS or depth > MAX_DEPTH:
        return value
    if cls in (list, tuple):
        return value if _SCALARS.issuperset(map(type, value)) else cls(_fetched(member, depth + 1) for member in value)
    if cls is dict:
        is_flat = _SCALARS.issuperset(map(type, value.values()))
        return value if is_flat else {key: _fetched(member, depth + 1) for key, member in value.items()}
    match _plain_form(cls):
        case "rows":
            return _fetched([list(row) if isinstance(row, tuple) else row for row in value], depth + 1)
        case "dict":
            return _fetched(dict(value), depth + 1)
        case "lazy" if value == str(value):  # a translation; other lazy objects are not text
            return str(value)
        case "id":
            return value.id
    return value


def has_same_data(value: Any, other: Any) -> bool:
    """Return whether *other* has all the data of *value*, although perhaps in other classes."""
    if isinstance(value, BaseModel) or dataclasses.is_dataclass(value):
        names = type(value).model_fields if isinstance(value, BaseModel) else value.__dataclass_fields__
        return type(other) is type(value) and all(
            has_same_data(getattr(value, name), getattr(other, name)) for name in names
        )
    if isinstance(value, Mapping):
        same_keys = isinstance(other, Mapping) and value.keys() == other.keys()
        return same_keys and all(has_same_data(member, other[key]) for key, member in value.items())
    if isinstance(value, list | tuple | deque | Set | ValuesView | range):
        if isinstance(other, str | bytes | Mapping) or not isinstance(other, Collection) or len(value) != len(other):
            return False
        return (
            all(member in other for member in value)
            if isinstance(other, Set)
            else all(map(has_same_data, value, other))
        )
    return bool(value == other) and isinstance(value, bool) == isinstance(other, bool)
