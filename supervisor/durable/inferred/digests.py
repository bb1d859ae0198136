"""Digests of arbitrary arguments, used to match a call without an item to its recorded step.

Always true: equal values have the same digest in every process. A digest never depends on a memory address.

Elsewhere: the parts of a digest (`Origin` in journal/origin.py); matching (matching.py).
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable, Iterable, Iterator, Mapping
from concurrent.futures import Future
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import partial
from pathlib import PurePath
from types import FunctionType, MethodType, ModuleType
from typing import Any, Final
from uuid import UUID

from pydantic import BaseModel

from supervisor.durable.journal.arguments import digest_for_all_releases
from supervisor.durable.journal.origin import hash_of, part_of
from supervisor.durable.journal.own_fields import DIGESTED_FIELDS, OwnFields, digested_headers
from supervisor.durable.values import stored_classes
from supervisor.model.job import Job
from supervisor.model.new_job import NewJob

_PLAIN: Final = frozenset({str, int, float, bool, bytes, type(None)})
_PRINTABLE: Final = (str, int, float, bytes, Decimal, UUID, date, time, timedelta, PurePath, Enum, range)
_FIXED: Final = (*_PRINTABLE, tuple, frozenset)
_FUTURES: Final = (asyncio.Future, Future)
_PARTLY: Final = "?"
"""The suffix of a digest whose arguments include an opaque object."""
_MOST_VALUES: Final = 5000
_DEEPEST: Final = 8


def digest_of(
    salt: int, args: tuple[Any, ...], function: Callable[..., Any] | None = None, key: str | None = None
) -> str:
    """Return the digest of a call of *function* with *args*.

    Args:
        salt: Makes equal values have different digests for different salts.
        key: The step's own idempotency key. It is excluded, because it is derived from the origin.
    """
    return digest_for_all_releases(partial(_digest, salt, args, function, key))


def _digest(
    salt: int, args: tuple[Any, ...], function: Callable[..., Any] | None, key: str | None, own: OwnFields
) -> str:
    bound: list[Any] = []
    if _PLAIN.issuperset(map(type, args)):
        first = part_of(salt, repr(args) if args else "", key)
    else:
        first = part_of(salt, (writer := _Writer(own)).write(args), key) + (_PARTLY if writer.partly else "")
        bound = writer.private
    if function is not None and (type(function) is not FunctionType or function.__closure__ or function.__defaults__):
        bound += _bound(function)
    if not bound:
        return f"{first}.."
    both = [[one for one in bound if issubclass(type(one), _FIXED) is fixed] for fixed in (True, False)]
    return ".".join([first, *(part_of(salt, _Writer(own).write(each) if each else "", key) for each in both)])


def likeness(one: str, other: str) -> int:
    """How many of the leading parts of two digests agree. 0: the arguments differ."""
    pairs = list(zip(one.split("."), other.split("."), strict=False))
    return next((index for index, (left, right) in enumerate(pairs) if left != right), len(pairs))


def item_of(digest: str) -> str:
    """Return the part of *digest* that best identifies the step's item. The SQL `step_undone` does the same."""
    return digest.removeprefix(".").partition(".")[0]


def is_partial(digest: str) -> bool:
    """Whether calls with this digest may still have different arguments."""
    return _PARTLY in digest


def tell_apart(one: str, other: str) -> bool:
    """Return whether two digests are equal, or share a part that calls for different items would not share."""
    return one == other or any(one.split(".")[: likeness(one, other)])


def mark_of(args: Iterable[object]) -> str:
    """A short digest of the arguments of a branch, for its name."""
    shown = [one for one in args if not issubclass(type(one), list | set)]
    return "~" + hash_of(_Writer(mappings=False).write(shown))[:8]


def state_of(value: object) -> str:
    """A digest of *value*, which changes if the value or its plain attributes change."""
    return hash_of(_Writer(by_id=False).write(value))


def text_of(value: object) -> str:
    """*value* as a text that is the same in every process."""
    return _Writer().write(value)


def _bound(function: Callable[..., Any]) -> list[Any]:
    """Return the values bound to *function*, except lists and sets, in which steps often collect results."""
    if isinstance(function, partial):
        return [*function.args, *function.keywords.values(), *_bound(function.func)]
    if isinstance(function, MethodType):
        return [function.__self__]
    if not isinstance(function, FunctionType):
        return [] if inspect.isroutine(function) or isinstance(function, type) else [function]
    found = [*(function.__defaults__ or ())]
    for cell in function.__closure__ or ():
        try:
            found.append(cell.cell_contents)
        except ValueError:  # the variable has no value yet
            continue
    return [one for one in found if not isinstance(one, list | set | Job | FunctionType)]


class _Writer:
    """Renders values as text, up to a size limit.

    Args:
        by_id: Whether an object with an `id` attribute is identified by that alone.
        mappings: Whether to read mappings that are not dicts, which runs their code.

    Attributes:
        private: The private attributes of values that have no public ones, such as a URL.
    """

    def __init__(self, own: OwnFields | None = None, *, by_id: bool = True, mappings: bool = True) -> None:
        self._own = own or OwnFields()
        self.private: list[Any] = []
        self._mappings = mappings
        self._by_id = by_id
        self._left = _MOST_VALUES
        self.partly = False

    def write(self, value: Any, depth: int = 0) -> str:
        self._left -= 1
        kind = type(value)
        if kind in _PLAIN:
            return repr(value)
        if issubclass(kind, _PRINTABLE):
            return str(value)
        if self._left < 0 or depth > _DEEPEST or issubclass(kind, Job | BaseException | ModuleType):
            return kind.__name__
        inner = partial(self.write, depth=depth + 1)
        if issubclass(kind, list | tuple):
            return f"[{len(value)}:{','.join(inner(one) for one in value[: max(0, self._left)])}]"
        if issubclass(kind, set | frozenset):
            return f"{{{','.join(sorted(_Writer(self._own).write(one, depth + 1) for one in value))}}}"
        if issubclass(kind, Mapping if self._mappings else dict):
            pairs = list(value.items() if self._mappings else dict.items(value))
            keyed = sorted(((_Writer(self._own).write(key, depth + 1), one) for key, one in pairs), key=_first)
            return f"{{{','.join(f'{key}:{inner(one)}' for key, one in keyed)}}}"
        if issubclass(kind, _FUTURES) and value.done() and not value.cancelled():
            # `exception()` of a task would keep Python from logging an error that nobody has read.
            return inner(value.result()) if value._exception is None else "failed"
        if issubclass(kind, type | FunctionType):
            return str(value.__qualname__)
        attributes = _attributes(value, by_id=self._by_id)
        if kind in DIGESTED_FIELDS:
            attributes = self._own.select(kind, attributes)
        elif kind is NewJob:
            attributes["headers_json"] = digested_headers(value)
        self.partly = self.partly or not attributes
        if not attributes and isinstance(kind.__hash__, FunctionType):  # it is a value, and does not change
            state = sorted(stored_classes.state_of(value).items(), key=_first)
            self.private += [one for name, one in state if issubclass(type(one), _FIXED) and "hash" not in name]
        return f"{kind.__name__}{inner(attributes)}"


def _first(pair: tuple[str, Any]) -> str:
    return pair[0]


def _attributes(value: Any, *, by_id: bool) -> dict[str, Any]:
    """Return the attributes that identify *value*. Properties are not read, because they may have side effects."""
    kind = type(value)
    found = {name: one for name, one in _stored_attributes(value) if not _is_cache(kind, name)}
    if issubclass(kind, BaseModel) or hasattr(kind, "__dataclass_fields__"):
        return found
    plain = {name: one for name, one in found.items() if issubclass(type(one), _PRINTABLE)}
    return {"id": plain["id"]} if by_id and "id" in plain else plain


def _is_cache(kind: type, name: str) -> bool:
    return any(type(vars(one).get(name)).__name__ == "cached_property" for one in kind.__mro__)


def _stored_attributes(value: Any) -> Iterator[tuple[str, Any]]:
    slots = [one for kind in type(value).__mro__ for one in vars(kind).values() if inspect.ismemberdescriptor(one)]
    for name in ("__dict__", *(slot.__name__ for slot in slots if not slot.__name__.startswith("_"))):
        try:
            one = object.__getattribute__(value, name)
        except AttributeError:
            continue
        if name == "__dict__":
            yield from ((key, each) for key, each in list(one.items()) if not str(key).startswith("_"))
        else:
            yield name, one
