"""Detects data that the result of a step or a child job would silently lose in a round trip through JSON.

Always true: getting plain JSON back for a tuple, a date or an object without a declared type does not count as a loss.
Only a workflow rejects that too.

Elsewhere: encoding and decoding (return_values.py); a result that cannot be stored (workflows/calls/step.py).
"""

import dataclasses
from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Set
from itertools import repeat, starmap
from typing import Any, Final

from pydantic import BaseModel

_SCALARS: Final = frozenset({str, int, float, bool, type(None)})
PLAIN_DATA_HINT: Final = (
    "Return plain data, such as an id, a dataclass or a pydantic model. For an ORM object, return its id, and load it "
    "again in the step that needs it"
)
_UNION_HINT: Final = "A union with str is not enough, because JSON stores both types as a string. "
_ROW_HINT: Final = (
    "For a dict with values of several types, such as a row, declare a TypedDict, or return a tuple and declare "
    "it like tuple[int, Decimal]. "
)


def is_same_plain_data(value: Any, restored: Any) -> bool:
    """Return whether both are scalars, lists and dicts of the same types. The checks below find nothing in those."""
    cls = type(value)
    if cls is not type(restored) or cls not in (list, dict):
        return cls is type(restored) and cls in _SCALARS
    if cls is dict:
        value = [*value, *value.values()]
        restored = [*restored, *restored.values()]
    types = [*map(type, value)]
    return types == [*map(type, restored)] and (
        _SCALARS.issuperset(types) or all(map(is_same_plain_data, value, restored, strict=True))
    )


def has_iterator(value: Any) -> bool:
    """Return whether *value* is or contains an iterator. Serializing uses that up, so a second pass would lose data."""
    pending, seen = [value], {}
    while pending:
        part = pending.pop()
        if type(part) in _SCALARS or id(part) in seen:
            continue
        seen[id(part)] = part
        if (fields := _fields(part)) is not None:  # it is serialized by its fields, even if it can be iterated
            pending += [getattr(part, name, None) for name in (*fields, "__pydantic_extra__")]
        elif isinstance(part, Iterator):
            return True
        elif isinstance(part, Mapping):
            pending += part.values()
        elif isinstance(part, list | tuple | deque | Set):
            pending += part
    return False


def first_loss(value: object, restored: object) -> str | None:
    """Describe the first loss between *value* and its round trip *restored*, with a remedy. No data is quoted."""
    return next(_losses(value, restored, "the value"), None)


def first_type_change(value: Any, restored: Any, path: str = "the value", *, in_dict: bool = False) -> str | None:
    """Describe the first type change between *value* and its round trip *restored*. An int may become a float."""
    cls, restored_cls = type(value), type(restored)
    if hasattr(cls, "_sa_class_manager"):  # it may be a dataclass or a pydantic model, but would lose its session
        return f"{path} is an ORM object. {PLAIN_DATA_HINT}"
    if cls is not restored_cls and (cls, restored_cls) != (int, float):
        return (
            f"{path} is of type {cls.__name__}, and would come back as {restored_cls.__name__} in a replay. Declare "
            "its exact type in the function's return annotation, or convert the value. "
            f"{_UNION_HINT if restored_cls is str else ''}{_ROW_HINT if in_dict else ''}"
            "If the function is from a library, wrap it in one of your own"
        )
    parts: Iterable[tuple[Any, Any, str]] = ()
    if (fields := _fields(value)) is not None:
        parts = ((getattr(value, name, None), getattr(restored, name, None), f"{path}.{name}") for name in fields)
    elif isinstance(value, Mapping):
        parts = zip([*value, *value.values()], [*restored, *restored.values()], repeat(f"{path}[...]"))
    elif isinstance(value, Set):
        parts = zip(sorted(value, key=str), sorted(restored, key=str), repeat(f"{path}[...]"))
    elif isinstance(value, list | tuple | deque):
        parts = zip(value, restored, repeat(f"{path}[...]"))
    changed = (part for part in parts if type(part[0]) not in _SCALARS or type(part[0]) is not type(part[1]))
    return next(filter(None, (first_type_change(*part, in_dict=isinstance(value, Mapping)) for part in changed)), None)


def first_value_change(value: Any, restored: Any, path: str = "the value") -> str | None:
    """Do what `first_type_change` does, but accept another class of container, and a value that is still equal."""
    if type(restored) in _SCALARS:
        return None if value == restored else first_type_change(value, restored, path)
    parts: Iterable[tuple[Any, Any, str]] = ()
    if (fields := _fields(value)) is not None:
        members = (
            restored if isinstance(restored, Mapping) else {name: getattr(restored, name, None) for name in fields}
        )
        parts = ((getattr(value, name, None), members[name], f"{path}.{name}") for name in fields if name in members)
    elif isinstance(value, Mapping) and isinstance(restored, Mapping):
        parts = zip([*value, *value.values()], [*restored, *restored.values()], repeat(f"{path}[...]"))
    elif isinstance(value, list | tuple | deque | Set) and isinstance(restored, list | tuple | deque):
        parts = zip(value, restored, repeat(f"{path}[...]"))
    return next(filter(None, starmap(first_value_change, parts)), None)


def _losses(value: Any, restored: Any, path: str) -> Iterator[str]:
    if type(value) in _SCALARS and type(restored) is type(value):
        return
    if hasattr(type(value), "get_secret_value"):
        if type(restored) is not type(value) or restored.get_secret_value() != value.get_secret_value():
            yield (
                f"{path} is a secret, which would be stored as asterisks. Read the secret outside of steps, or return "
                "its text"
            )
    elif (fields := _fields(value)) is not None:
        yield from _losses_in_fields(value, fields, restored, path)
    elif isinstance(value, list | tuple) and isinstance(restored, list | tuple):
        for index, (member, restored_member) in enumerate(zip(value, restored, strict=False)):
            if type(member) not in _SCALARS:
                yield from _losses(member, restored_member, f"{path}[{index}]")
    elif isinstance(value, Mapping) and isinstance(restored, Mapping):
        for member, restored_member in zip(value.values(), restored.values(), strict=False):
            if type(member) not in _SCALARS:
                yield from _losses(member, restored_member, f"{path}[...]")


def _losses_in_fields(value: Any, fields: list[str], restored: Any, path: str) -> Iterator[str]:
    if isinstance(restored, Mapping):  # it has no declared type
        for name in fields:
            if name in restored:
                yield from _losses(getattr(value, name, None), restored[name], f"{path}.{name}")
    elif type(restored) is not type(value):
        if _fields(restored) is not None and isinstance(value, type(restored)):
            actual = type(value).__name__
            declared = type(restored).__name__
            yield (
                f"{path} is a {actual}, and would come back as a {declared} in a replay. Add {actual} to the return "
                "annotation"
            )
    else:
        for name in fields:
            field_value = getattr(value, name, None)
            restored_value = getattr(restored, name, None)
            if _is_excluded(value, name) and field_value != restored_value:
                yield (
                    f"{path}.{name} is excluded from serialization or from __init__, so a replay would get its "
                    "default. Make it an ordinary field"
                )
            elif (
                type(field_value) in _SCALARS
                and type(restored_value) in _SCALARS
                and field_value != restored_value
                and field_value == field_value
            ):
                yield (
                    f"{path}.{name} would have a different value in a replay. Check its aliases, serializers and "
                    "validators"
                )
            else:
                yield from _losses(field_value, restored_value, f"{path}.{name}")


def _fields(value: object) -> list[str] | None:
    if isinstance(value, BaseModel):
        return list(type(value).model_fields)
    return [field.name for field in dataclasses.fields(value)] if dataclasses.is_dataclass(value) else None


def _is_excluded(value: Any, name: str) -> bool:
    if isinstance(value, BaseModel):
        return bool(type(value).model_fields[name].exclude)
    return not value.__dataclass_fields__[name].init
