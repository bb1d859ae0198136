"""Converts the values of everyday code to plain ones, where nothing is lost.

    resolve_lazy_objects  the lazy results of Django and SQLAlchemy become lists, dicts and strings
    FetchedValue          the same, and keeps the value as it was, for a type that needs an iterator

Always true: neither library is imported here.

Elsewhere: converting to a declared type (codec.py); results that are refused (changes.py).
"""

import dataclasses
from collections.abc import Callable, Iterator
from functools import lru_cache
from itertools import tee
from typing import Any, Final, get_origin

from pydantic import BaseModel

from supervisor.core.model.changes import SCALARS, has_iterator
from supervisor.core.model.payload import MAX_DEPTH

#: What the instances of a class become, by its library and its name.
_PLAIN_FORMS: Final = {
    ("django", "QuerySet"): "rows",
    ("django", "Promise"): "lazy",
    ("django", "TaskResult"): "id",
    ("django_tasks", "TaskResult"): "id",
    ("celery", "AsyncResult"): "id",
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
    """Return the type of a value after `resolve_lazy_objects`. Only the result of a task changes its type."""
    cls = get_origin(annotation) or annotation
    return str if isinstance(cls, type) and _plain_form(cls) == "id" else annotation


def resolve_lazy_objects(value: Any) -> Any:
    """Return *value* without the lazy objects of ORMs. This may run a query, so call it where the value was made.

    A value that cannot be fetched is returned as it is, and is then refused as a result that cannot be stored. Raising
    would retry a function that has already had its effect.
    """
    return _resolved(value, {})


class FetchedValue:
    """A *value* in two forms, each of which can be serialized without emptying the other.

    Attributes:
        resolved: The value without lazy objects, as from `resolve_lazy_objects`.
    """

    def __init__(self, value: Any) -> None:
        self._value = value
        self._spares: dict[int, Any] = {}  # by the id of each lazy object or iterator, what can take its place
        self._can_repeat = True
        self.resolved = _resolved(value, self._spares)
        if self._spares and has_iterator(self.resolved):
            self.resolved = _with_parts(self.resolved, self._split, 0)

    def unresolved(self) -> list[Any]:
        """Return [the value with its lazy objects, and with unread iterators], or [] if it has no such second form."""
        if not (self._spares and self._can_repeat):
            return []
        return [_with_parts(self._value, lambda part: self._spares.get(id(part), part), 0)]

    def _split(self, part: Any) -> Any:
        if isinstance(part, Iterator) and not (isinstance(part, BaseModel) or dataclasses.is_dataclass(part)):
            first, self._spares[id(part)] = tee(part)
            return first
        self._can_repeat &= not has_iterator(part)  # an iterator in a model cannot be replaced
        return part


def with_snapshot(value: Any) -> tuple[Any, Any]:
    """Return *value* with fresh iterators, and a form with lists in their place, which serializing does not use up."""
    items: dict[int, list[Any]] = {}

    def listed(part: Any) -> Any:
        if type(part).__module__ != "builtins" or not isinstance(part, Iterator):
            return part
        if id(part) not in items:
            items[id(part)] = list(part)
        return items[id(part)]

    snapshot = _with_parts(value, listed, 0)
    return _with_parts(value, lambda part: iter(items[id(part)]) if id(part) in items else part, 0), snapshot


def _with_parts(value: Any, replacement: Callable[[Any], Any], depth: int) -> Any:
    """Return *value* with a *replacement* for whatever is not a list, a tuple or a dict."""
    cls: Any = type(value)
    if cls not in (list, tuple, dict) or depth > MAX_DEPTH:
        return replacement(value)
    if cls is dict:
        return {key: _with_parts(member, replacement, depth + 1) for key, member in value.items()}
    return cls(_with_parts(member, replacement, depth + 1) for member in value)


def _resolved(value: Any, spares: dict[int, Any]) -> Any:
    try:
        return _fetched(value, 0, spares)
    except Exception:
        return value


def _fetched(value: Any, depth: int, spares: dict[int, Any]) -> Any:
    cls: Any = type(value)
    if cls in SCALARS or depth > MAX_DEPTH:
        return value
    if cls in (list, tuple):
        is_flat = SCALARS.issuperset(map(type, value))
        return value if is_flat else cls(_fetched(member, depth + 1, spares) for member in value)
    if cls is dict:
        is_flat = SCALARS.issuperset(map(type, value.values()))
        return value if is_flat else {key: _fetched(member, depth + 1, spares) for key, member in value.items()}
    if (form := _plain_form(cls)) is not None:
        spares[id(value)] = value
    match form:
        case "rows":
            rows = list(value)
            if isinstance(value, Iterator):
                spares[id(value)] = iter(rows)
            return _fetched([list(row) if isinstance(row, tuple) else row for row in rows], depth + 1, spares)
        case "dict":
            return _fetched(dict(value), depth + 1, spares)
        case "lazy" if value == str(value):  # a translation; other lazy objects are not text
            return str(value)
        case "id":
            return value.id
    return value
