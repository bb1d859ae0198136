"""Serializes the arguments and attributes of a recorded exception to JSON, and restores them.

None, booleans, small integers and strings are written directly. Everything else is a list that starts with a type tag.
A value becomes a stand-in if its type has no tag, if it is too large, or if it may be a credential.

Always true: a recognized credential is written only if the error message, which is stored anyway, already quotes it.
Decoding runs no application code.

Elsewhere: errors (stored_errors.py); what stand-ins do (stand_ins.py); classes (stored_classes.py).
"""

from __future__ import annotations

import inspect
import re
from collections import OrderedDict
from collections.abc import Callable
from contextlib import suppress
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum, Flag
from fractions import Fraction
from pathlib import PosixPath, PurePosixPath, PureWindowsPath
from typing import Any, Final
from uuid import UUID
from zoneinfo import ZoneInfo

from supervisor.durable.values.stand_ins import Kept, Refuse, StandIn, kept_of, stand_in
from supervisor.durable.values.stored_classes import blank, find_class, full_name, set_state, state_of
from supervisor.runtime.secrets import mask

_MAX_DEPTH: Final = 30
_MAX_OBJECT_DEPTH: Final = 3
_MAX_VALUES: Final = 50_000

_AS_TEXT: Final = (float, complex, Decimal, Fraction, UUID, PosixPath, PurePosixPath, PureWindowsPath)
_COLLECTIONS: Final = (list, tuple, set, frozenset)
# For each class: a function that splits a value into simple parts, and one that rebuilds it from them.
_PARTS: Final[dict[type, tuple[Callable[[Any], Any], Callable[..., Any]]]] = {
    **{kind: (lambda value: [str(value)], kind) for kind in _AS_TEXT},
    int: (lambda value: [hex(value)], lambda text: int(text, 16)),
    bytes: (lambda value: [value.decode(errors="surrogateescape")], lambda text: text.encode(errors="surrogateescape")),
    bytearray: (lambda value: [bytes(value)], bytearray),
    range: (lambda value: [value.start, value.stop, value.step], range),
    date: (lambda value: [value.isoformat()], date.fromisoformat),
    timedelta: (lambda value: [value.days, value.seconds, value.microseconds], timedelta),
    timezone: (lambda value: value.__getinitargs__(), timezone),
    ZoneInfo: (lambda value: [str(value.key)], ZoneInfo),
    datetime: (lambda value: [value.date(), value.timetz()], datetime.combine),
    time: (
        lambda value: [value.replace(tzinfo=None).isoformat(), value.tzinfo, value.fold],
        lambda text, zone, fold: time.fromisoformat(text).replace(tzinfo=zone, fold=fold),
    ),
}
_MAKE: Final = {kind.__name__: make for kind, (_, make) in _PARTS.items()}

_SECRET_NAME: Final = re.compile(
    r"passw|passphrase|secret|authorization|cookie|credential|(api|access|private)[-_]?key|token$|^_?(auth|pwd)$"
    r"|request[-_]?headers",
    re.IGNORECASE,
)
_CLOSED_CLASS: Final = re.compile(
    r"(Client|Connection|[Cc]onn|Session|Pool|Cursor|Engine|Transport|[Ss]ocket|Settings|Auth|Provider|^module|^_Environ)$"
    r"|Cookie|Credential|Secret"
)
"""The classes whose instances are never recorded."""
_HEADERS_CLASS: Final = re.compile(r"Headers$|HeaderDict$|^HTTPMessage$|^CaseInsensitiveDict$|^CIMultiDict")
_REQUEST_CLASS: Final = re.compile(r"Request(Info)?$")
_OF_RESPONSE: Final = (
    "status_code status reason reason_phrase ok is_success is_error is_client_error is_server_error is_redirect "
    "http_version encoding elapsed url headers request"
)
_DIAGNOSTIC_FIELDS: Final = b"SVCMDHPpqWstcdnFLR"  # libpq's PG_DIAG_*


class Full(BaseException):
    """The exception as a whole exceeds the limit on size or on the number of values."""


class ValueWriter:
    """Encodes the values of one exception and of the exceptions that it refers to.

    Args:
        limit: The approximate maximum number of characters for one argument or attribute.
        place: Returns the index of an exception among the recorded ones.

    Attributes:
        message: The message of the exception whose values are being encoded.
        quotes: Whether that message may include the text of objects. Only then are `str` and `repr` called on them.
        stand_ins: The number of stand-ins written so far.
    """

    def __init__(self, limit: int, place: Callable[[BaseException], int]) -> None:
        self.message = ""
        self.quotes = False
        self.stand_ins = 0
        self._limit = self._room = limit
        self._place = place
        self._values = self._objects = 0

    def field(self, value: Any, name: str = "", depth: int = 0) -> Any:
        """Encode one argument or attribute, with its own size limit. Raises only Full."""
        room, self._room = self._room, self._limit
        try:
            return self._named(name, value, depth)
        except Full:
            raise
        except BaseException:  # too large, cyclic, or its code raises: a replay that uses it fails
            return self.withheld(value)
        finally:
            self._room = room

    def withheld(self, value: Any, shown: str | None = None) -> Any:
        """Encode a stand-in that reveals none of the content of *value*."""
        kept = self._outline(value)
        kept.shown = shown or kept.shown
        return self._stand_in(kept, 0)

    def _named(self, name: Any, value: Any, depth: int) -> Any:
        if type(name) is str and _SECRET_NAME.search(name):
            harmless = value is None or type(value) in (bool, int, float) or issubclass(type(value), BaseException)
            if not harmless and not (type(value) is str and self._quoted(value)):
                return self.withheld(value)
        if type(name) is str and name.lstrip("_") == "request" and type(value) is dict and "headers" in value:
            return self.withheld(value)
        return self._value(value, depth + 1)

    def _value(self, value: Any, depth: int) -> Any:
        kind = type(value)  # not isinstance, which stand-ins and lazy objects can fool
        self._values += 1
        if self._values > _MAX_VALUES:
            raise Full
        self._room -= 4 + (len(value) if kind in (str, bytes) else 0)
        if self._room < 0 or depth > _MAX_DEPTH:
            raise OverflowError
        if value is None or kind is bool or (kind is int and abs(value) < 2**53):
            return value
        if kind in (str, bytes):
            text = value if kind is str else value.decode(errors="replace")
            if (masked := mask(text)) != text and not self._quoted(text):
                return self.withheld(value, repr(masked[:200]))
            if kind is str:
                return value
            self._room += len(value)  # its part counts it again
        if kind in _PARTS:
            return [kind.__name__, *self._whole(_PARTS[kind][0](value), depth)]
        if kind in (set, frozenset):
            return [kind.__name__, *self._whole(value, depth)]
        if kind in (list, tuple):
            return [kind.__name__, *(self._value(item, depth + 1) for item in value)]
        if kind in (dict, OrderedDict):
            keys = self._whole(value, depth)
            return [kind.__name__, keys, [self._named(key, item, depth) for key, item in value.items()]]
        if issubclass(kind, BaseException):
            return ["error", self._place(value)]
        if issubclass(kind, Enum):
            return ["enum", full_name(kind), value.value if issubclass(kind, Flag) else value.name]
        if issubclass(kind, type):
            return ["class", full_name(value)]
        if issubclass(kind, StandIn):
            return self._stand_in(kept_of(value), depth)
        if any(full_name(base) == "django.utils.functional:Promise" for base in kind.__mro__):
            return self._value(str(value), depth)  # a message that is translated when it is read
        return self._object(value, depth)

    def _whole(self, values: Any, depth: int) -> list[Any]:
        """Encode keys or parts, which must not be stand-ins because they are hashed or used in calculations."""
        before = self.stand_ins
        written = [self._value(value, depth + 1) for value in values]
        if self.stand_ins != before:
            raise ValueError
        return written

    def _object(self, value: Any, depth: int) -> Any:
        kind = type(value)
        if _CLOSED_CLASS.search(kind.__name__) or self._objects >= _MAX_OBJECT_DEPTH:
            return self.withheld(value)
        special = _REQUEST_CLASS.search(kind.__name__) or _HEADERS_CLASS.search(kind.__name__)
        base = next((base for base in (str, tuple, list, dict) if issubclass(kind, base)), None)
        if _is_data(kind) and not (special and (hasattr(kind, "headers") or "headers" in state_of(value) or base)):
            content = None if base is None else self._value(str.__str__(value) if base is str else base(value), depth)
            state = {
                name: self.withheld(item) if "headers" in name.lower() and item else self._named(name, item, depth)
                for name, item in state_of(value).items()
            }
            return ["instance", full_name(kind), content, state]
        self._objects += 1
        try:
            return self._stand_in(self._look_at(value), depth)
        finally:
            self._objects -= 1

    def _look_at(self, value: Any) -> Kept:
        """Collect what can be recorded about an object that cannot be rebuilt."""
        kept = self._outline(value)
        if _HEADERS_CLASS.search(kept.name):
            kept.headers = {name.lower(): value[name] for name in value}
        elif _REQUEST_CLASS.search(kept.name):
            kept.attributes = _read(value, "method url")
        elif kept.name == "PGresult":  # psycopg's `diag` reads it
            kept.calls = [("error_field", (code,), value.error_field(code)) for code in _DIAGNOSTIC_FIELDS]
        elif kept.name == "URL":
            if "?" not in (text := str(value)) and mask(text) == text:  # a query may hold a key
                kept.text = text
        else:
            public = {name: item for name, item in state_of(value).items() if not name.startswith("_")}
            if kept.name.endswith("Response") or "status_code" in public or hasattr(type(value), "status_code"):
                kept.attributes = {name: item for name, item in public.items() if type(item) in (str, int, bool)}
                _add_response(kept, value)
            else:
                kept.attributes = {name: item for name, item in public.items() if "headers" not in name.lower()}
        return kept

    def _outline(self, value: Any) -> Kept:
        """Collect the facts about *value* that reveal nothing beyond the error message."""
        kind = type(value)
        if issubclass(kind, StandIn):
            old = kept_of(value)
            return Kept(old.name, old.kind, names=old.names, truth=old.truth)
        kept = Kept(kind.__name__, kind)
        with suppress(BaseException):  # what is not filled in stays unknown
            names = list(state_of(value))
            kept.names = names if sum(map(len, names)) <= min(self._limit, 1000) else None
            if kind.__module__ == "builtins" or not (hasattr(kind, "__bool__") or hasattr(kind, "__len__")):
                kept.truth = bool(value)
            if self.quotes and not (kind.__module__ == "builtins" and _length(value) > len(self.message)):
                text, shown = str(value), repr(value)
                kept.text = text if len(text) <= self._limit and text in self.message else None
                if shown in self.message:
                    kept.shown = shown if len(shown) <= self._limit else False
        return kept

    def _stand_in(self, kept: Kept, depth: int) -> Any:
        self.stand_ins += 1
        known: dict[str, Any] = {"names": kept.names, "text": kept.text, "shown": kept.shown, "truth": kept.truth}
        if kept.attributes:
            known["attributes"] = {name: self.field(item, name, depth) for name, item in kept.attributes.items()}
        if kept.headers is not None:
            known["headers"] = {name: self.field(item, name, depth) for name, item in kept.headers.items()}
        if kept.calls:
            known["calls"] = [[name, args, self.field(result, "", depth)] for name, args, result in kept.calls]
        name = f":{kept.name}" if kept.kind is None else full_name(kept.kind)
        return ["stand-in", name, {key: item for key, item in known.items() if item is not None}]

    def _quoted(self, text: str) -> bool:
        return text in self.message or repr(text)[1:-1] in self.message


def _length(value: Any) -> int:
    return len(value) if hasattr(value, "__len__") else 0


def _is_data(kind: type) -> bool:
    """Return whether an instance of *kind* is fully described by its content and attributes."""
    declared = hasattr(kind, "__dataclass_fields__") or hasattr(kind, "__pydantic_fields__")
    native = next(base for base in kind.__mro__ if inspect.isbuiltin(vars(base).get("__new__")))
    plain = native in (str, tuple, list) or (native is dict and kind.__init__ is dict.__init__)  # type: ignore[misc]
    return (plain or (declared and native is object)) and not hasattr(kind, "__del__")


def _read(value: Any, names: str) -> dict[str, Any]:
    found = {}
    for name in names.split():
        with suppress(Exception):  # a replay that reads the attribute fails
            if not callable(item := getattr(value, name)):
                found[name] = item
    return found


def _add_response(kept: Kept, response: Any) -> None:
    kept.attributes |= _read(response, _OF_RESPONSE)
    kept.truth = bool(response)
    if state_of(response).get("_content") is False:  # requests would read the body from the network
        return
    kept.attributes |= _read(response, "text content")
    if inspect.ismethod(parse := getattr(response, "json", None)) and not inspect.iscoroutinefunction(parse):
        try:
            kept.calls = [("json", (), parse())]
        except Exception as error:
            error.__context__ = None
            kept.calls = [("json", (), error)]


class ValueReader:
    """Decodes the output of a ValueWriter. *error* returns the exception with a given index."""

    def __init__(self, refuse: Refuse, error: Callable[[int], BaseException]) -> None:
        self._refuse = refuse
        self._error = error

    def value(self, stored: Any) -> Any:
        """Return the value of the JSON *stored*."""
        if not isinstance(stored, list):
            return stored
        tag, *parts = stored
        if tag in _MAKE:
            return _MAKE[tag](*map(self.value, parts))
        for collection in _COLLECTIONS:
            if tag == collection.__name__:
                return collection(map(self.value, parts))
        if tag in ("dict", "OrderedDict"):
            pairs = zip(map(self.value, parts[0]), map(self.value, parts[1]), strict=True)
            return dict(pairs) if tag == "dict" else OrderedDict(pairs)
        if tag == "error":
            return self._error(parts[0])
        return self._of_class(tag, *parts)

    def named(self, stored: dict[str, Any]) -> dict[str, Any]:
        """Return the values of attributes."""
        return {name: self.value(item) for name, item in stored.items()}

    def _of_class(self, tag: str, name: str, *parts: Any) -> Any:
        kind: Any = find_class(name, Enum if tag == "enum" else object)
        kept = Kept(re.split(r"[:.]", name)[-1], kind)
        if tag == "class" and kind is not None:
            return kind
        if tag == "enum" and kind is not None:
            if issubclass(kind, Flag):
                return kind(parts[0])
            if parts[0] in kind.__members__:
                return kind.__members__[parts[0]]
        elif tag == "instance":
            kept.attributes = self.named(parts[1])
            if kind is not None and _is_data(kind):
                return self._instance(kind, self.value(parts[0]), kept.attributes)
        elif tag == "stand-in":
            known = parts[0]
            kept.names, kept.text, kept.shown, kept.truth = map(known.get, ("names", "text", "shown", "truth"))
            kept.attributes = self.named(known.get("attributes", {}))
            kept.headers = self.named(known["headers"]) if "headers" in known else None
            kept.calls = [(method, tuple(args), self.value(result)) for method, args, result in known.get("calls", ())]
        return stand_in(kept, self._refuse)

    def _instance(self, kind: type, content: Any, state: dict[str, Any]) -> Any:
        if issubclass(type(content), StandIn):
            return stand_in(Kept(kind.__name__, kind, state), self._refuse)
        made = blank(kind, content) if isinstance(content, str | tuple) else blank(kind)
        if isinstance(content, list):
            list.extend(made, content)
        elif isinstance(content, dict):
            dict.update(made, content)
        set_state(made, state)
        return made
