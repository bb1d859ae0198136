"""Fits the result of a command into an answer of limited size.

    document --too long?--> shorter texts and lists, step by step --> JSON, with a note of what was left out

Always true: an answer has at most the given number of characters, and says if something is missing in it.
"""

import json
from collections.abc import Mapping
from typing import Any, Final

from supervisor.core.runtime.tracebacks import shorten_traceback

_APPLICATION_DATA: Final = ("payload", "headers", "result", "state", "value", "fields")
_TRUNCATION_LIMITS: Final = ((4000, 100), (1000, 50), (300, 20), (100, 10), (40, 5))
"""The longest text and the longest list, from the mildest cut to the hardest."""


def to_limited_json(document: Mapping[str, Any], max_chars: int) -> str:
    """*document* as JSON of at most *max_chars* characters."""
    document = _shorten_tracebacks(document)
    text = _to_json(document)
    if len(text) <= max_chars:
        return text
    for max_length, max_items in _TRUNCATION_LIMITS:
        left_out: dict[str, int] = {}
        truncated = _truncate(document, max_length, max_items, "", left_out)
        answer = _to_json(
            {**truncated, "left_out": left_out, "hint": "ask for less: a filter, a lower limit, or one job"}
        )
        if len(answer) <= max_chars:
            return answer
    for kept_chars in (
        max_chars // 2,
        max_chars // 8,
    ):  # quotes and control characters take more room once they are escaped
        answer = _to_json({"cut_after": kept_chars, "beginning": text[:kept_chars]})
        if len(answer) <= max_chars:
            break
    return answer


def _shorten_tracebacks(value: Any, name: str = "") -> Any:
    """*value* with our own frames folded in each error. The application's own data is left as it is."""
    if isinstance(value, str) and name in ("error", "last_error"):
        return shorten_traceback(value)
    if isinstance(value, list):
        return [_shorten_tracebacks(member) for member in value]
    if isinstance(value, Mapping):
        return {
            key: member if key in _APPLICATION_DATA else _shorten_tracebacks(member, key)
            for key, member in value.items()
        }
    return value


def _to_json(document: Mapping[str, Any]) -> str:
    return json.dumps(document, ensure_ascii=False, separators=(",", ":"))


def _truncate(value: Any, max_length: int, max_items: int, path: str, left_out: dict[str, int]) -> Any:
    """*value* with shorter texts and lists. Notes in *left_out* how many characters or entries are missing where."""
    if isinstance(value, str) and len(value) > max_length:
        left_out[path] = len(value) - max_length
        head_length = max_length // 4
        return f"{value[:head_length]} ... {value[-(max_length - head_length) :]}"  # a traceback ends with the error
    if isinstance(value, list):
        if len(value) > max_items:
            left_out[path] = len(value) - max_items
        return [
            _truncate(member, max_length, max_items, f"{path}[{index}]", left_out)
            for index, member in enumerate(value[:max_items])
        ]
    if isinstance(value, dict):
        return {
            name: _truncate(member, max_length, max_items, f"{path}.{name}" if path else name, left_out)
            for name, member in value.items()
        }
    return value
