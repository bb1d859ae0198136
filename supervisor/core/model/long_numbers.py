"""Keeps the digits of JSON numbers that a float would round, from a producer's text to a handler's Decimal.

    JSON text --read_float--> LongNumber --as_marker, without_markers--> jsonb --keeping_decimals--> Decimal

Always true: a Decimal gets all digits or refuses the number. Any other type gets the nearest float.

Elsewhere: parsing and encoding (payload.py); a handler's parameters (signature.py).
"""

import json
import math
import os
import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from decimal import Decimal
from functools import cache, partial
from typing import Any, Final

from pydantic_core import SchemaValidator, core_schema

#: Every float of at least this magnitude is an integer.
FLOAT_IS_INTEGER: Final = 2.0**53

_MAY_BE_ROUNDED: Final = re.compile(r"[0-9][0-9.]{15}")  # a float holds any number of 15 digits
_NOT_SCHEMAS: Final = ("default", "metadata", "serialization", "expected", "members", "config")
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


def schemas_in(schema: object) -> Iterator[dict[str, Any]]:
    """Yield the parts of one of pydantic's core schemas."""
    if type(schema) is dict and type(schema.get("type")) is str:
        yield schema
    for part in schema.values() if type(schema) is dict else schema if type(schema) in (list, tuple) else ():  # type: ignore[attr-defined]
        yield from schemas_in(part)


def keeping_decimals(schema: Any, validate_json: Callable[..., Any], config: Any) -> Callable[..., Any]:
    """Improve *validate_json*, the validator of *schema*, which reads a number for a Decimal through a float.

    For a text with long numbers, a copy of the schema turns that float into a LongNumber again.
    """
    if not any(part["type"] == "decimal" for part in schemas_in(schema)):
        return validate_json

    def read(text: str | bytes, **options: Any) -> Any:
        if not _MAY_BE_ROUNDED.search(text if isinstance(text, str) else text.decode()):
            return validate_json(text, **options)
        spellings: list[str] = []
        with suppress(ValueError, RecursionError):  # pydantic reports such a text
            json.loads(text, parse_float=spellings.append)
        numbers = [*map(read_float, {*spellings})]
        if LongNumber not in map(type, numbers):
            return validate_json(text, **options)
        taken, short = {*numbers}, {number for number in numbers if type(number) is float}
        exact: dict[float, float] = {}

        @cache
        def stand_in(digits: str) -> float:
            """The nearest float. If that is also the one of other digits, a neighbour that the text does not have."""
            if type(number := read_float(digits)) is not LongNumber:
                return number
            if (key := float(digits)) in short or key in exact:
                while key in taken or key in exact:
                    key = math.nextafter(key, 0)
            exact[key] = number
            return key

        source = json.dumps(json.loads(text, parse_float=stand_in))
        return SchemaValidator(_with_digits(schema, exact), config, _use_prebuilt=False).validate_json(
            source, **options
        )

    return read


def _with_digits(schema: Any, exact: dict[float, float], *, is_inner: bool = False) -> Any:
    """Copy *schema*, so that each Decimal gets the *exact* number for a float, and the other types the nearest."""
    if type(schema) in (list, tuple):
        return type(schema)(_with_digits(part, exact) for part in schema)
    if type(schema) is not dict:
        return schema
    kind, core = schema.get("type"), schema
    while str(core.get("type")).startswith(("function-", "nullable")) and "schema" in core:
        core = core["schema"]
    is_decimal = core.get("type") == "decimal" or core.get("custom_init") is True
    copy = {
        name: part if name in _NOT_SCHEMAS and type(kind) is str else _with_digits(part, exact, is_inner=is_decimal)
        for name, part in schema.items()
    } | ({"strict": False} if kind == "decimal" else {})
    if is_inner or not (is_decimal or kind in ("float", "any")):
        return copy
    restore = partial(_restored, exact if is_decimal else {key: float(number) for key, number in exact.items()})
    return core_schema.no_info_before_validator_function(restore, copy, ref=copy.pop("ref", None))


def _restored(numbers: dict[float, float], value: Any) -> Any:
    if type(value) is dict:
        return {name: _restored(numbers, member) for name, member in value.items()}
    if type(value) is list:
        return [_restored(numbers, member) for member in value]
    return numbers.get(value, value) if type(value) is float else value
