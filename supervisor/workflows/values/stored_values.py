"""Serializes the arguments and attributes of a recorded exception to JSON, and restores them.

None, booleans, small integers and strings are written directly. Everything else is a list that starts with a type tag.
A value becomes a stand-in if its type has no tag, if it is too large, or if it may be a credential.

Always true: a recognized credential is written only if the error message, which is stored anyway, already quotes it.
The secrets of the environment do not count, so that a replay can read an attribute that has one, such as a URL.
Decoding runs no application code.

Elsewhere: errors (stored_errors.py); what stand-ins do (stand_ins.py); classes (stored_classes.py).
"""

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

from supervisor.core.runtime.secrets import mask
from supervisor.workflows.values.stand_ins import ObjectFacts, Refuse, StandIn, facts_of, stand_in
from supervisor.workflows.values.stored_classes import blank, find_class, full_name, set_state, state_of

_MAX_DEPTH: Final = 30
_MAX_OBJECT_DEPTH: Final = 3
_MAX_VALUES: Final = 50_000

_AS_TEXT: Final = (float, complex, Decimal, Fraction, UUID, PosixPath, PurePosixPath, PureWindowsPath)
_MAPPINGS: Final[dict[str, type]] = {"dict": dict, "frozendict": frozendict, "OrderedDict": OrderedDict}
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
_CONSTRUCTORS: Final = {kind.__name__: make for kind, (_, make) in _PARTS.items()}

_SECRET_NAME: Final = re.compile(
    r"passw|passphrase|secret|authorization|cookie|credential|(api|access|private)[-_]?key|token$|^_?(auth|pwd)$"
    r"|request[-_]?headers",
    re.IGNORECASE,
)
_WITHHELD_CLASS: Final = re.compile(
    r"(Client|Connection|[Cc]onn|Session|Pool|Cursor|Engine|Transport|[Ss]ocket|Settings|Auth|Provider|^module|^_Environ)$"
    r"|Cookie|Credential|Secret"
)
"""The classes whose instances are never recorded."""
_HEADERS_CLASS: Final = re.compile(r"Headers$|HeaderDict$|^HTTPMessage$|^CaseInsensitiveDict$|^CIMultiDict")
_REQUEST_CLASS: Final = re.compile(r"Request(Info)?$")
_RESPONSE_ATTRIBUTES: Final = (
    "status_code status reason reason_phrase ok is_success is_error is_client_error is_server_error is_redirect "
    "http_version encoding elapsed url headers request"
)
_DIAGNOSTIC_FIELDS: Final = b"SVCMDHPpqWstcdnFLR"  # libpq's PG_DIAG_*


class TooLarge(BaseException):
    """The exception as a whole exceeds the limit on size or on the number of values."""


class ValueWriter:
    """Encodes the values of one exception and of the exceptions that it refers to.

    Args:
        limit: The approximate maximum number of characters for one argument or attribute.
        index_of: Returns the index of an exception among the recorded ones.

    Attributes:
        message: The message of the exception whose values are being encoded.
        message_may_quote_objects: Whether that message may include the text of objects. Only then are `str` and
            `repr` called on them.
        stand_in_count: The number of stand-ins written so far.
    """

    def __init__(self, limit: int, index_of: Callable[[BaseException], int]) -> None:
        self.message = ""
        self.message_may_quote_objects = False
        self.stand_in_count = 0
        self._limit = self._chars_left = limit
        self._index_of = index_of
        self._value_count = self._object_depth = 0

    def field(self, value: Any, name: str = "", depth: int = 0) -> Any:
        """Encode one argument or attribute, with its own size limit. Raises only TooLarge."""
        chars_left, self._chars_left = self._chars_left, self._limit
        try:
            return self._named_value(name, value, depth)
        except TooLarge:
            raise
        except BaseException:  # too large, cyclic, or its code raises: a replay that uses it fails
            return self.encode_redacted(value)
        finally:
            self._chars_left = chars_left

    def encode_redacted(self, value: Any, shown: str | None = None) -> Any:
        """Encode a stand-in that reveals none of the content of *value*."""
        facts = self._outline(value)
        facts.shown = shown or facts.shown
        return self._stand_in(facts, 0)

    def _named_value(self, name: Any, value: Any, depth: int) -> Any:
        if type(name) is str and _SECRET_NAME.search(name):
            harmless = value is None or type(value) in (bool, int, float) or issubclass(type(value), BaseException)
            if not harmless and not (type(value) is str and self._is_in_message(value)):
                return self.encode_redacted(value)
        is_request = type(name) is str and name.lstrip("_") == "request"
        if is_request and type(value) in _MAPPINGS.values() and "headers" in value:
            return self.encode_redacted(value)
        return self._value(value, depth + 1)

    def _value(self, value: Any, depth: int) -> Any:
        cls = type(value)  # not isinstance, which stand-ins and lazy objects can fool
        self._value_count += 1
        if self._value_count > _MAX_VALUES:
            raise TooLarge
        self._chars_left -= 4 + (len(value) if cls in (str, bytes) else 0)
        if self._chars_left < 0 or depth > _MAX_DEPTH:
            raise OverflowError
        if value is None or cls is bool or (cls is int and abs(value) < 2**53):
            return value
        if cls in (str, bytes):
            text = value if cls is str else value.decode(errors="replace")
            if (masked := mask(text, with_environment=False)) != text and not self._is_in_message(text):
                return self.encode_redacted(value, repr(masked[:200]))
            if cls is str:
                return value
            self._chars_left += len(value)  # its part counts it again
        if cls in _PARTS:
            return [cls.__name__, *self._without_stand_ins(_PARTS[cls][0](value), depth)]
        if cls in (set, frozenset):
            return [cls.__name__, *self._without_stand_ins(value, depth)]
        if cls in (list, tuple):
            return [cls.__name__, *(self._value(item, depth + 1) for item in value)]
        if cls in _MAPPINGS.values():
            keys = self._without_stand_ins(value, depth)
            return [cls.__name__, keys, [self._named_value(key, item, depth) for key, item in value.items()]]
        if issubclass(cls, BaseException):
            return ["error", self._index_of(value)]
        if issubclass(cls, Enum):
            return ["enum", full_name(cls), value.value if issubclass(cls, Flag) else value.name]
        if issubclass(cls, type):
            return ["class", full_name(value)]
        if issubclass(cls, StandIn):
            return self._stand_in(facts_of(value), depth)
        if any(full_name(base) == "django.utils.functional:Promise" for base in cls.__mro__):
            return self._value(str(value), depth)  # a message that is translated when it is read
        return self._object(value, depth)

    def _without_stand_ins(self, values: Any, depth: int) -> list[Any]:
        """Encode keys or parts, which must not be stand-ins because they are hashed or used in calculations."""
        stand_ins_before = self.stand_in_count
        encoded = [self._value(value, depth + 1) for value in values]
        if self.stand_in_count != stand_ins_before:
            raise ValueError
        return encoded

    def _object(self, value: Any, depth: int) -> Any:
        cls = type(value)
        if _WITHHELD_CLASS.search(cls.__name__) or self._object_depth >= _MAX_OBJECT_DEPTH:
            return self.encode_redacted(value)
        may_hold_headers = _REQUEST_CLASS.search(cls.__name__) or _HEADERS_CLASS.search(cls.__name__)
        base = next((base for base in (str, tuple, list, dict) if issubclass(cls, base)), None)
        if _is_data(cls) and not (
            may_hold_headers and (hasattr(cls, "headers") or "headers" in state_of(value) or base)
        ):
            content = None if base is None else self._value(str.__str__(value) if base is str else base(value), depth)
            state = {
                name: self.encode_redacted(item)
                if "headers" in name.lower() and item
                else self._named_value(name, item, depth)
                for name, item in state_of(value).items()
            }
            return ["instance", full_name(cls), content, state]
        self._object_depth += 1
        try:
            return self._stand_in(self._inspect_object(value), depth)
        finally:
            self._object_depth -= 1

    def _inspect_object(self, value: Any) -> ObjectFacts:
        """Collect what can be recorded about an object that cannot be rebuilt."""
        facts = self._outline(value)
        if _HEADERS_CLASS.search(facts.name):
            facts.headers = {name.lower(): value[name] for name in value}
        elif _REQUEST_CLASS.search(facts.name):
            facts.attributes = _read_attributes(value, "method url")
        elif facts.name == "PGresult":  # psycopg's `diag` reads it
            facts.calls = [("error_field", (code,), value.error_field(code)) for code in _DIAGNOSTIC_FIELDS]
        elif facts.name == "URL":
            if "?" not in (text := str(value)) and mask(text, with_environment=False) == text:  # a query may hold a key
                facts.text = text
        else:
            public = {name: item for name, item in state_of(value).items() if not name.startswith("_")}
            if facts.name.endswith("Response") or "status_code" in public or hasattr(type(value), "status_code"):
                facts.attributes = {name: item for name, item in public.items() if type(item) in (str, int, bool)}
                _add_response(facts, value)
            else:
                facts.attributes = {name: item for name, item in public.items() if "headers" not in name.lower()}
        return facts

    def _outline(self, value: Any) -> ObjectFacts:
        """Collect the facts about *value* that reveal nothing beyond the error message."""
        cls = type(value)
        if issubclass(cls, StandIn):
            old = facts_of(value)
            return ObjectFacts(old.name, old.kind, names=old.names, truth=old.truth)
        facts = ObjectFacts(cls.__name__, cls)
        with suppress(BaseException):  # what is not filled in stays unknown
            names = list(state_of(value))
            facts.names = names if sum(map(len, names)) <= min(self._limit, 1000) else None
            if cls.__module__ == "builtins" or not (hasattr(cls, "__bool__") or hasattr(cls, "__len__")):
                facts.truth = bool(value)
            if self.message_may_quote_objects and not (
                cls.__module__ == "builtins" and _length(value) > len(self.message)
            ):
                text, shown = str(value), repr(value)
                facts.text = text if len(text) <= self._limit and text in self.message else None
                if shown in self.message:
                    facts.shown = shown if len(shown) <= self._limit else False
        return facts

    def _stand_in(self, facts: ObjectFacts, depth: int) -> Any:
        self.stand_in_count += 1
        fields: dict[str, Any] = {"names": facts.names, "text": facts.text, "shown": facts.shown, "truth": facts.truth}
        if facts.attributes:
            fields["attributes"] = {name: self.field(item, name, depth) for name, item in facts.attributes.items()}
        if facts.headers is not None:
            fields["headers"] = {name: self.field(item, name, depth) for name, item in facts.headers.items()}
        if facts.calls:
            fields["calls"] = [[name, args, self.field(result, "", depth)] for name, args, result in facts.calls]
        name = f":{facts.name}" if facts.kind is None else full_name(facts.kind)
        return ["stand-in", name, {key: item for key, item in fields.items() if item is not None}]

    def _is_in_message(self, text: str) -> bool:
        return text in self.message or repr(text)[1:-1] in self.message


def _length(value: Any) -> int:
    return len(value) if hasattr(value, "__len__") else 0


def _is_data(cls: type) -> bool:
    """Return whether an instance of *cls* is fully described by its content and attributes."""
    declared = hasattr(cls, "__dataclass_fields__") or hasattr(cls, "__pydantic_fields__")
    native = next(base for base in cls.__mro__ if inspect.isbuiltin(vars(base).get("__new__")))
    plain = native in (str, tuple, list) or (native is dict and cls.__init__ is dict.__init__)  # type: ignore[misc]
    return (plain or (declared and native is object)) and not hasattr(cls, "__del__")


def _read_attributes(value: Any, names: str) -> dict[str, Any]:
    attributes = {}
    for name in names.split():
        with suppress(Exception):  # a replay that reads the attribute fails
            if not callable(item := getattr(value, name)):
                attributes[name] = item
    return attributes


def _add_response(facts: ObjectFacts, response: Any) -> None:
    facts.attributes |= _read_attributes(response, _RESPONSE_ATTRIBUTES)
    facts.truth = bool(response)
    if state_of(response).get("_content") is False:  # requests would read the body from the network
        return
    facts.attributes |= _read_attributes(response, "text content")
    if inspect.ismethod(parse := getattr(response, "json", None)) and not inspect.iscoroutinefunction(parse):
        try:
            facts.calls = [("json", (), parse())]
        except Exception as error:
            error.__context__ = None
            facts.calls = [("json", (), error)]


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
        if tag in _CONSTRUCTORS:
            return _CONSTRUCTORS[tag](*map(self.value, parts))
        for collection in _COLLECTIONS:
            if tag == collection.__name__:
                return collection(map(self.value, parts))
        if tag in _MAPPINGS:
            return _MAPPINGS[tag](zip(map(self.value, parts[0]), map(self.value, parts[1]), strict=True))
        if tag == "error":
            return self._error(parts[0])
        return self._decode_with_class(tag, *parts)

    def decode_attributes(self, stored: dict[str, Any]) -> dict[str, Any]:
        """Return the values of attributes."""
        return {name: self.value(item) for name, item in stored.items()}

    def _decode_with_class(self, tag: str, name: str, *parts: Any) -> Any:
        cls: Any = find_class(name, Enum if tag == "enum" else object)
        facts = ObjectFacts(re.split(r"[:.]", name)[-1], cls)
        if tag == "class" and cls is not None:
            return cls
        if tag == "enum" and cls is not None:
            if issubclass(cls, Flag):
                return cls(parts[0])
            if parts[0] in cls.__members__:
                return cls.__members__[parts[0]]
        elif tag == "instance":
            facts.attributes = self.decode_attributes(parts[1])
            if cls is not None and _is_data(cls):
                return self._instance(cls, self.value(parts[0]), facts.attributes)
        elif tag == "stand-in":
            fields = parts[0]
            facts.names, facts.text, facts.shown, facts.truth = map(fields.get, ("names", "text", "shown", "truth"))
            facts.attributes = self.decode_attributes(fields.get("attributes", {}))
            facts.headers = self.decode_attributes(fields["headers"]) if "headers" in fields else None
            facts.calls = [
                (method, tuple(args), self.value(result)) for method, args, result in fields.get("calls", ())
            ]
        return stand_in(facts, self._refuse)

    def _instance(self, cls: type, content: Any, state: dict[str, Any]) -> Any:
        if issubclass(type(content), StandIn):
            return stand_in(ObjectFacts(cls.__name__, cls, state), self._refuse)
        instance = blank(cls, content) if isinstance(content, str | tuple) else blank(cls)
        if isinstance(content, list):
            list.extend(instance, content)
        elif isinstance(content, dict):
            dict.update(instance, content)
        set_state(instance, state)
        return instance
