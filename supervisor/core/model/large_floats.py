"""A workaround that lets pydantic before 2.12 read large floats from JSON.

Payloads and results store 1e18 as 1000000000000000000, as jsonb does. Those releases reject such a long integer where a
float is declared.

Always true: only a number that pydantic has rejected as a float is changed. Newer releases are called directly, without
overhead.
"""

import json
import sys
from collections.abc import Callable
from typing import Any, Final

from pydantic import VERSION, ValidationError

_REJECTS_LARGE_FLOATS: Final = tuple(map(int, VERSION.split(".")[:2])) < (2, 12)


def accept_large_floats(validate_json: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap pydantic's *validate_json* so that it accepts an integer of any length as a float."""
    if not _REJECTS_LARGE_FLOATS:
        return validate_json

    def validate(text: str | bytes, **options: Any) -> Any:
        try:
            return validate_json(text, **options)
        except ValidationError as error:
            float_errors = [detail for detail in error.errors(include_url=False) if detail["type"] == "float_type"]
            integer_errors = [
                detail
                for detail in float_errors
                if type(detail["input"]) is int and abs(detail["input"]) <= sys.float_info.max
            ]
            if not integer_errors:
                raise
        document = json.loads(text)
        for detail in integer_errors:
            document = _with_float(document, detail["loc"], detail["input"])
        return validate_json(json.dumps(document), **options)

    return validate


def _with_float(value: Any, path: tuple[int | str, ...], number: int) -> Any:
    """Convert the *number* at *path* in *value* to a float. Path segments that name union members are skipped."""
    if not isinstance(value, dict | list):
        return float(number) if value == number else value
    for index, part in enumerate(path):
        if part in (value if isinstance(value, dict) else range(len(value))):
            container: Any = value
            container[part] = _with_float(container[part], path[index + 1 :], number)
            break
    return value
