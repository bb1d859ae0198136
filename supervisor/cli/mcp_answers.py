"""Fits the result of a command into an answer of limited size.

    document --too long?--> shorter texts and lists, step by step --> JSON, with a note of what was left out

Always true: an answer has at most the given number of characters, and says if something is missing in it.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any, Final

from supervisor.runtime.tracebacks import shorten_traceback

_APPLICATION_DATA: Final = ("payload", "headers", "result", "value", "fields")
_CUTS: Final = ((4000, 100), (1000, 50), (300, 20), (100, 10), (40, 5))
"""The longest text and the longest list, from the mildest cut to the hardest."""


def fitted(document: Mapping[str, Any], most: int) -> str:
    """*document* as JSON of at most *most* characters."""
    document = _folded(document)
    text = _text(document)
    if len(text) <= most:
        return text
    for chars, items in _CUTS:
        left_out: dict[str, int] = {}
        short = _shortened(document, chars, items, "", left_out)
        made = _text({**short, "left_out": left_out, "hint": "ask for less: a filter, a lower limit, or one job"})
        if len(made) <= most:
            return made
    for kept in (most // 2, most // 8):  # quotes and control characters take more room once they are escaped
        made = _text({"cut_after": kept, "beginning": text[:kept]})
        if len(made) <= most:
            break
    return made


def _folded(value: Any, name: str = "") -> Any:
    """*value* with our own frames folded in each error. The application's own data is left as it is."""
    if isinstance(value, str) and name in ("error", "last_error"):
        return shorten_traceback(value)
    if isinstance(value, list):
        return [_folded(member) for member in value]
    if isinstance(value, Mapping):
        return {key: member if key in _APPLICATION_DATA else _folded(member, key) for key, member in value.items()}
    return value


def _text(document: Mapping[str, Any]) -> str:
    return json.dumps(document, ensure_ascii=False, separators=(",", ":"))


def _shortened(value: Any, chars: int, items: int, path: str, left_out: dict[str, int]) -> Any:
    """*value* with shorter texts and lists. Notes in *left_out* how many characters or entries are missing where."""
    if isinstance(value, str) and len(value) > chars:
        left_out[path] = len(value) - chars
        return f"{value[: chars // 4]} ... {value[-(chars - chars // 4) :]}"  # a traceback ends with the error
    if isinstance(value, list):
        if len(value) > items:
            left_out[path] = len(value) - items
        return [_shortened(member, chars, items, f"{path}[{at}]", left_out) for at, member in enumerate(value[:items])]
    if isinstance(value, dict):
        return {
            name: _shortened(member, chars, items, f"{path}.{name}" if path else name, left_out)
            for name, member in value.items()
        }
    return value
