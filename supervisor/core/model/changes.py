"""Finds how a value has changed in a round trip through JSON.

Serialization can lose data silently. A union is parsed as its first matching member. A secret is written as asterisks.
A model drops the fields that a subclass has added. The keys of an untyped dict become strings.

A `Rule` names the changes that one place refuses. Every rule refuses a secret that is masked.

    data     any value that is not equal, although a list may stand for a tuple or a set
    type     a value of another type, even if it is equal. Where no type is declared, the documented form is accepted:
             dates, UUIDs, decimals and the like as strings, enums as their value, models and dataclasses as mappings
    class    any other class, except a float for an int
    scalar   a string or a number in the place of another type, unless it is equal
    field    another string or number in a field of a model or dataclass
    hidden   the loss of a subclass, or of a field that is not serialized

Always true: no message quotes a value.

Elsewhere: encoding and decoding (codec.py, signature.py); which JSON can be stored (payload.py).
"""

import dataclasses
import typing
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Set, ValuesView
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from enum import Enum
from functools import lru_cache
from typing import Annotated, Any, Final, Literal, NamedTuple, TypeVar
from uuid import UUID

from pydantic import BaseModel
from pydantic_core import to_jsonable_python
from typing_extensions import is_typeddict

type Rule = frozenset[Literal["data", "type", "class", "scalar", "field", "hidden"]]
type Change = tuple[str, str]
"""A path below the value, such as ".items[3]", and what happens there."""

ARGUMENT: Final[Rule] = frozenset({"data", "type"})
CONVERSION: Final[Rule] = frozenset({"data", "hidden"})
HANDLER_STEP: Final[Rule] = frozenset({"field", "hidden"})
WORKFLOW_STEP: Final[Rule] = frozenset({"field", "hidden", "class"})
CHILD_RESULT: Final[Rule] = frozenset({"field", "hidden", "scalar"})

SCALARS: Final = frozenset({str, int, float, bool, type(None)})
MASKED: Final = "is a secret, so only asterisks would be stored. Pass a reference to it, or its text if that is safe"
PLAIN_DATA_HINT: Final = (
    "Return plain data, such as an id, a dataclass or a pydantic model. For an ORM object, return its id, and load it "
    "again in the step that needs it"
)
_CHANGED: Final = "would arrive with a different value. Check its aliases, serializers and validators"
_UNION_HINT: Final = ". A union with str is not enough, because JSON stores both types as a string"
_ROW_HINT: Final = ". For a row, declare a TypedDict, or a tuple such as tuple[int, Decimal]"
_COLLECTIONS: Final = (list, tuple, deque, Set, ValuesView, range)


class Shape(NamedTuple):
    """What the comparison needs of a class. Only a model or a dataclass has *fields*, each with its annotation."""

    fields: dict[str, object] | None
    excluded: Set[str]
    is_secret: bool
    is_orm: bool


@lru_cache(1024)
def shape_of(cls: type) -> Shape:
    fields: dict[str, object] | None = None
    excluded = set[str]()
    if issubclass(cls, BaseModel):
        fields = {name: field.annotation for name, field in cls.model_fields.items()}
        excluded = {name for name, field in cls.model_fields.items() if field.exclude}
    elif dataclasses.is_dataclass(cls):
        hints = _hints(cls)
        fields = {field.name: hints.get(field.name, Any) for field in dataclasses.fields(cls)}
        excluded = {field.name for field in dataclasses.fields(cls) if not field.init}
    return Shape(fields, excluded, hasattr(cls, "get_secret_value"), hasattr(cls, "_sa_class_manager"))


def first_change(sent: object, received: object, rule: Rule, declared: object = None) -> Change | None:
    """Return the first difference that *rule* refuses, or None. *declared* is the type of the value."""
    if _has_same_plain_types(sent, received) and (rule <= WORKFLOW_STEP or sent == received):
        return None
    return _change(sent, received, rule, declared)


def find_part(value: Any, is_wanted: Callable[[Any], bool], seen: dict[int, Any], depth: int = 0) -> Any:
    """Return the path and the first part of *value* that *is_wanted*, or None. Excluded fields are skipped."""
    if type(value) in SCALARS or id(value) in seen or depth > 200:
        return None
    seen[id(value)] = value
    parts: Iterable[tuple[Any, Any]] = ()
    if (fields := (shape := shape_of(value.__class__)).fields) is not None:
        stored = [name for name in fields if name not in shape.excluded] if isinstance(value, BaseModel) else fields
        parts = ({name: getattr(value, name, None) for name in stored} | _extras(value)).items()
    elif is_wanted(value):
        return "", value
    elif isinstance(value, Mapping):
        parts = value.items()
    elif isinstance(value, list | tuple | deque | Set):
        parts = () if SCALARS.issuperset(map(type, value)) else enumerate(value)
    for key, member in parts:
        if type(member) not in SCALARS and (found := find_part(member, is_wanted, seen, depth + 1)):
            return (f".{key}" if isinstance(key, str) else f"[{key if type(key) is int else '?'}]") + found[0], found[1]
    return None


def has_iterator(value: Any) -> bool:
    """Return whether *value* is or contains an iterator. Serializing uses that up, so a second pass would lose data."""
    return find_part(value, Iterator.__instancecheck__, {}) is not None


def _has_same_plain_types(sent: Any, received: Any) -> bool:
    cls = type(sent)
    if cls is not type(received) or cls not in (list, dict):
        return cls is type(received) and cls in SCALARS
    if cls is dict:
        sent, received = [*sent, *sent.values()], [*received, *received.values()]
    types = [*map(type, sent)]
    return types == [*map(type, received)] and (
        SCALARS.issuperset(types) or all(map(_has_same_plain_types, sent, received, strict=True))
    )


def _change(sent: Any, received: Any, rule: Rule, declared: object) -> Change | None:
    cls, other = type(sent), type(received)
    if cls is other and cls in SCALARS and sent == received:
        return None
    shape = shape_of(sent.__class__)
    if shape.is_secret and not ("data" in rule and shape.fields is not None):  # then each field is compared
        is_kept = cls is other and sent.get_secret_value() == received.get_secret_value()
        return None if is_kept else ("", MASKED)
    if "class" in rule and shape.is_orm:  # it may be a dataclass or a model, but would lose its session
        return "", f"is an ORM object. {PLAIN_DATA_HINT}"
    if "class" in rule and cls is not other and (cls, other) != (int, float):
        return _other_value(sent, received)
    if shape.fields is not None and shape_of(received.__class__).fields is not None:
        return _change_in_fields(sent, shape.fields | _extras(sent) if "type" in rule else shape.fields, received, rule)
    if shape.fields is not None and isinstance(received, Mapping):
        if "data" not in rule:
            sent = {name: getattr(sent, name, None) for name in shape.fields if name in received}
        elif "type" in rule and _is_untyped(declared, []):
            sent = sent.model_dump(by_alias=True) if isinstance(sent, BaseModel) else dataclasses.asdict(sent)
            return _change(sent, received, rule, declared)
    if isinstance(sent, Mapping) and isinstance(received, Mapping):
        return _change_in_mapping(sent, received, rule, declared)
    if isinstance(sent, _COLLECTIONS) and isinstance(received, _COLLECTIONS):
        return _change_in_collection(sent, received, rule, declared)
    return None if _is_accepted(sent, received, rule, declared) else _other_value(sent, received)


def _other_value(sent: object, received: object) -> Change:
    if type(sent) is type(received):
        return "", _CHANGED
    reason = f"is of type {type(sent).__name__}, and would arrive as {type(received).__name__}"
    return "", f"{reason}. Declare its exact type, or convert the value{_UNION_HINT if type(received) is str else ''}"


def _extras(value: object) -> dict[str, Any]:
    return (value.__pydantic_extra__ if isinstance(value, BaseModel) else None) or {}


def _change_in_fields(sent: Any, names: Iterable[str], received: Any, rule: Rule) -> Change | None:
    cls, other = type(sent), type(received)
    if cls is not other and ("hidden" if isinstance(sent, other) else "data") in rule:
        remedy = f"Add {cls.__name__} to the declared type" if isinstance(sent, other) else "Add a field that differs"
        return "", f"is of type {cls.__name__}, and would arrive as {other.__name__}. {remedy}"
    if cls is not other and rule is HANDLER_STEP:
        return None
    fields, excluded, *_ = shape_of(sent.__class__)
    for name in names:
        member, arrived = getattr(sent, name, None), getattr(received, name, None)
        if name in excluded:
            if "hidden" in rule and cls is other and member != arrived:
                return f".{name}", "is excluded from serialization or from __init__. Make it an ordinary field"
            if "type" in rule and isinstance(sent, BaseModel):
                continue
        if arrived is None and "data" in rule and not hasattr(received, name):
            return f".{name}", f"is not a field of {other.__name__}, the declared type, and would be lost"
        if type(member) in SCALARS and type(arrived) in SCALARS:
            if member == arrived and type(member) is type(arrived):
                continue
            if "field" in rule and cls is other and member != arrived and member == member:
                return f".{name}", _CHANGED
        if (change := _change(member, arrived, rule, (fields or {}).get(name, Any))) is not None:
            return f".{name}{change[0]}", change[1]
    return None


def _change_in_mapping(sent: Any, received: Any, rule: Rule, declared: object) -> Change | None:
    keys = {key: key for key in received}
    lost = [type(key) for key in sent if key not in keys]
    if "data" in rule and (lost or len(sent) != len(keys)):
        if not lost or issubclass(lost[0], str):
            return "", "has a key that would be lost" if lost else "would arrive with more keys"
        name = lost[0].__name__
        return "", f"has a key of type {name}, which would arrive as text: declare it, as in dict[{name}, ...]"
    for (key, member), new_key in zip(
        sent.items(), keys if lost or "class" in rule else map(keys.get, sent), strict=False
    ):
        change = None if "data" in rule else _change(key, new_key, rule, declared)
        if (change := change or _change(member, received[new_key], rule, declared)) is not None:
            hint = _ROW_HINT if "class" in rule and not change[0] and change[1].startswith("is of type") else ""
            is_shown = rule is ARGUMENT and isinstance(key, str)  # keys are data, and other errors are stored
            return (f".{key}" if is_shown else "[...]") + change[0], change[1] + hint
    return None


def _change_in_collection(sent: Any, received: Any, rule: Rule, declared: object) -> Change | None:
    if "data" in rule and len(sent) != len(received):
        return "", "would arrive with other members"
    if isinstance(received, Set):
        if "class" not in rule:
            is_kept = "data" not in rule or all(member in received for member in sent)
            return None if is_kept else ("", "would arrive with other members")
        sent, received, rule = sorted(sent, key=str), sorted(received, key=str), frozenset({"class"})
    elif "data" not in rule and not (isinstance(sent, list | tuple) and isinstance(received, list | tuple)):
        rule -= {"field", "hidden"}  # a refusal would end workflows that earlier releases have run
    for index, (member, arrived) in enumerate(zip(sent, received, strict=False)):
        if (change := _change(member, arrived, rule, declared)) is not None:
            return f"[{index}]{change[0]}", change[1]
    return None


def _is_accepted(sent: Any, received: Any, rule: Rule, declared: object) -> bool:
    """Whether *rule* accepts *received* for a value without parts."""
    if "type" in rule:
        return _is_same_value(sent, received) or (_is_documented_form(sent, received) and _is_untyped(declared, []))
    if "data" in rule:
        return bool(sent == received) and isinstance(sent, bool) == isinstance(received, bool)
    cls, other = type(sent), type(received)
    return (
        "scalar" not in rule or other not in SCALARS or cls is other or (cls, other) == (int, float) or sent == received
    )


def _is_same_value(sent: object, received: object) -> bool:
    """Whether *received* is the value *sent*: equal, and of the same type or a base type of it."""
    if isinstance(sent, datetime) and isinstance(received, datetime):
        # During the repeated hour of a DST change, datetimes in different zones never compare equal.
        return sent.utcoffset() == received.utcoffset() and sent.replace(tzinfo=None) == received.replace(tzinfo=None)
    if isinstance(sent, float) and isinstance(received, int | float):
        return sent == received or (sent != sent and received != received)
    with suppress(Exception):  # raised by the user's type. One without __eq__ cannot be compared
        return isinstance(sent, type(received)) and (type(sent).__eq__ is object.__eq__ or bool(sent == received))
    return False


def _is_documented_form(sent: object, received: object) -> bool:
    if isinstance(sent, Enum):
        return _change(sent.value, received, ARGUMENT, Any) is None
    if not isinstance(received, str) or isinstance(sent, bytes | bytearray | memoryview):
        return False
    is_standard = isinstance(sent, date | time | timedelta | UUID)
    return bool(received == (to_jsonable_python(sent) if is_standard else str(sent)))


@lru_cache(1024)
def _hints(owner: Any) -> dict[str, Any]:
    with suppress(Exception):  # names that only type checkers import
        return typing.get_type_hints(owner, include_extras=True)
    return {}


def _is_untyped(annotation: Any, seen: list[Any]) -> bool:
    """Whether *annotation* has a part that accepts any value. Models and dataclasses are checked field by field."""
    if annotation is Any or annotation is object or isinstance(annotation, TypeVar):
        return True
    if any(annotation is earlier for earlier in seen):  # a recursive type
        return False
    seen.append(annotation)
    origin, parts = typing.get_origin(annotation), typing.get_args(annotation)
    if (value := getattr(annotation, "__value__", None)) is not None:  # of `type Name = ...`
        parts = (value,)
    elif origin is None and (is_typeddict(annotation) or hasattr(annotation, "_field_defaults")):  # or a NamedTuple
        parts = tuple(_hints(annotation).values()) or (Any,)
    elif origin is None and isinstance(annotation, type):
        return issubclass(annotation, Iterable) and not issubclass(annotation, (str, bytes, bytearray, BaseModel, Enum))
    return any(_is_untyped(part, seen) for part in (parts[:1] if origin is Annotated else parts))
