"""Lets pydantic before release 2.12 read a large float from JSON.

Payloads and results hold 1e18 as 1000000000000000000, as jsonb does. These releases refuse a whole number of that
length where a float is declared.

Always true: only a number that pydantic has refused as a float is changed. With newer releases nothing is added to a
call.
"""

import json
import sys
from collections.abc import Callable
from typing import Any, Final

from pydantic import VERSION, ValidationError

_REFUSES: Final = tuple(map(int, VERSION.split(".")[:2])) < (2, 12)


def taking_large_floats(validate_json: Callable[..., Any]) -> Callable[..., Any]:
    """*validate_json* of pydantic, so that it takes a whole number of any length as a float."""
    if not _REFUSES:
        return validate_json

    def validate(text: str | bytes, **options: Any) -> Any:
        try:
            return validate_json(text, **options)
        except ValidationError as error:
            refused = [one for one in error.errors(include_url=False) if one["type"] == "float_type"]
            numbers = [one for one in refused if type(one["input"]) is int and abs(one["input"]) <= sys.float_info.max]
            if not numbers:
                raise
        document = json.loads(text)
        for one in numbers:
            document = _with_float(document, one["loc"], one["input"])
        return validate_json(json.dumps(document), **options)

    return validate


def _with_float(value: Any, path: tuple[int | str, ...], number: int) -> Any:
    """*value* with the *number* at *path* as a float. A path also names members of unions, which are not in *value*."""
    if not isinstance(value, dict | list):
        return float(number) if value == number else value
    for place, part in enumerate(path):
        if part in (value if isinstance(value, dict) else range(len(value))):
            container: Any = value
            container[part] = _with_float(container[part], path[place + 1 :], number)
            break
    return value
