"""Keeps the digits of JSON numbers that a float would round, from a producer's text to a handler's Decimal.

    JSON text --read_float--> LongNumber --as_marker, without_markers--> jsonb --keeping_decimals--> Decimal

Always true: a parameter of any other type gets the nearest float, as from any reader of JSON.

Elsewhere: parsing and encoding (payload.py); a handler's parameters (signature.py).
"""

import json
import math
import os
import re
from collections.abc import Callable, Collection
from decimal import Decimal
from itertools import chain, repeat
from typing import Any, Final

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


def dumps(value: object) -> str:
    """Like `json.dumps`, with all digits of what `loads` has read."""
    return without_markers(json.dumps(_with_markers(value)).encode()).decode()


def _with_markers(value: object) -> object:
    if isinstance(value, dict):
        return {name: _with_markers(member) for name, member in value.items()}
    if isinstance(value, list):
        return [_with_markers(member) for member in value]
    return value.as_marker() if isinstance(value, LongNumber) else value


def keeping_decimals(model: Any) -> Callable[..., Any]:
    """Return the JSON validator of a pydantic *model*. By itself, it reads a number for a Decimal through a float."""
    validate_json: Callable[..., Any] = model.__pydantic_validator__.validate_json
    if not _has_decimal(model.__pydantic_core_schema__):
        return validate_json

    def read(text: str | bytes, **options: bool) -> Any:
        validated = validate_json(text, **options)
        if not _MAY_BE_ROUNDED.search(text if isinstance(text, str) else text.decode()):
            return validated
        document = loads(text)
        if _with_markers(document) == document:
            return validated
        exact = _quote_decimals(document, validated.model_dump(by_alias=True, warnings=False))
        return validate_json(json.dumps(exact), **options)

    return read


def _has_decimal(schema: object) -> bool:
    if isinstance(schema, dict):
        return schema.get("type") == "decimal" or any(map(_has_decimal, schema.values()))
    return isinstance(schema, list | tuple) and any(map(_has_decimal, schema))


def _quote_decimals(document: object, validated: object) -> object:
    """Return *document* with a string for each LongNumber that has become a Decimal in *validated*."""
    if isinstance(document, LongNumber) and isinstance(validated, Decimal):
        return document.digits
    if isinstance(document, dict) and isinstance(validated, dict):
        members = {str(name): member for name, member in validated.items()}
        return {name: _quote_decimals(member, members.get(name)) for name, member in document.items()}
    if isinstance(document, list) and isinstance(validated, Collection):
        return list(map(_quote_decimals, document, chain(validated, repeat(None)), strict=False))
    return document
