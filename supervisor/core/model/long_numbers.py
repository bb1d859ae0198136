"""Keeps the digits of JSON numbers that a float would round, from a producer's text to a handler's Decimal.

    JSON text --read_float--> LongNumber --as_marker, without_markers--> jsonb --keeping_decimals--> Decimal

Always true: a parameter of any other type gets the nearest float, as from any reader of JSON.

Elsewhere: parsing and encoding (payload.py); a handler's parameters (signature.py).
"""

import json
import math
import os
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from decimal import Decimal
from functools import reduce
from operator import getitem
from typing import Any, Final

type _Path = tuple[str | int, ...]

#: Every float of at least this magnitude is an integer.
FLOAT_IS_INTEGER: Final = 2.0**53

_MAY_BE_ROUNDED: Final = re.compile(r"[0-9][0-9.]{15}")  # a float holds any number of 15 digits
_MAX_CHARS: Final = 1000  # jsonb can store each number of this length that is within the range of floats
MARKER: Final = os.urandom(16).hex().encode()
_MARKED: Final = re.compile(b'"%s([^"]+)"' % MARKER)


class LongNumber(float):
    """The float that is nearest to a number. It prints that number, so pydantic converts it to an exact Decimal."""

    digits: str

    def __repr__(self) -> str:
        return self.digits

    def as_marker(self) -> str:
        """A string that stands for the number, because the encoder cannot write given digits."""
        number = Decimal(self.digits)  # pydantic would read a whole number with ".0" through a float
        return MARKER.decode() + (str(int(number)) if number == int(number) else self.digits)


def without_markers(data: bytes) -> bytes:
    """The JSON text *data*, with the number of each marker in its place."""
    return _MARKED.sub(rb"\1", data)


def read_float(digits: str) -> float:
    """Parse a JSON number with a fraction or an exponent. It is a LongNumber if a float would change it."""
    value = float(digits)
    stored = repr(value) if abs(value) < FLOAT_IS_INTEGER else value
    if stored == digits or not 0 < abs(value) < math.inf or len(digits) > _MAX_CHARS:
        return value
    if Decimal(digits) == Decimal(stored):
        return value
    number = LongNumber(value)
    number.digits = digits
    return number


def loads(text: str | bytes) -> Any:
    """Like `json.loads`, for a payload that will be written again."""
    return json.loads(text, parse_float=read_float)


def dumps(value: object, *, sort_keys: bool = False) -> str:
    """Like `json.dumps`, with all digits of what `loads` has read."""
    with suppress(RecursionError):  # such a value cannot be stored, and gets the message of that limit later
        value = _with_markers(value)
    return without_markers(json.dumps(value, sort_keys=sort_keys).encode()).decode()


def _with_markers(value: object) -> object:
    if isinstance(value, dict):
        return {name: _with_markers(member) for name, member in value.items()}
    if isinstance(value, list):
        return [_with_markers(member) for member in value]
    return value.as_marker() if isinstance(value, LongNumber) else value


def keeping_decimals(model: Any) -> Callable[..., Any]:
    """Return the JSON validator of a pydantic *model*. By itself, it reads a number for a Decimal through a float.

    If that has rounded a number, the text is validated again with a string in its place. The user's validators and
    constraints may treat that string differently, so the second result counts only if it has exactly those numbers.
    """
    validate_json: Callable[..., Any] = model.__pydantic_validator__.validate_json
    if not _has_decimal(model.__pydantic_core_schema__):
        return validate_json

    def read(text: str | bytes, **options: bool) -> Any:
        validated = validate_json(text, **options)
        if not _MAY_BE_ROUNDED.search(text if isinstance(text, str) else text.decode()):
            return validated
        document = loads(text)
        rounded = {
            path: number.digits
            for path, number in _long_numbers(document, ())
            if _decimal_at(validated, path) == Decimal(float.__repr__(number))
        }
        if not rounded:
            return validated
        for (*parents, last), digits in rounded.items():
            reduce(getitem, parents, document)[last] = digits
        try:
            exact = validate_json(json.dumps(document), **options)
        except Exception:  # a validator takes only numbers, or a constraint only the rounded one
            return validated
        is_exact = all(_decimal_at(exact, path) == Decimal(digits) for path, digits in rounded.items())
        return exact if is_exact else validated

    return read


def _has_decimal(schema: object) -> bool:
    if isinstance(schema, dict):
        return schema.get("type") == "decimal" or any(map(_has_decimal, schema.values()))
    return isinstance(schema, list | tuple) and any(map(_has_decimal, schema))


def _long_numbers(document: object, path: _Path) -> Iterator[tuple[_Path, LongNumber]]:
    if isinstance(document, LongNumber):
        yield path, document
    elif isinstance(document, dict | list):
        for key, member in document.items() if isinstance(document, dict) else enumerate(document):
            yield from _long_numbers(member, (*path, key))


def _decimal_at(value: Any, path: _Path) -> Decimal | None:
    """The Decimal that the member of the JSON text at *path* has become in the validated *value*, if any."""
    for key in path:
        value = _member(value, key)
        while getattr(value, "__pydantic_root_model__", False):
            value = value.root
    return value if isinstance(value, Decimal) and value.is_finite() else None


def _member(value: Any, key: str | int) -> Any:
    if isinstance(key, int):
        return value[key] if isinstance(value, Sequence) and key < len(value) else None
    if isinstance(value, Mapping):
        return value[key] if key in value else next((value[name] for name in value if str(name) == key), None)
    fields = getattr(type(value), "__pydantic_fields__", {})
    return getattr(value, next((name for name in fields if fields[name].validation_alias == key), key), None)
