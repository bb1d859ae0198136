"""Renders log lines in the human-readable format `console`.

Always true: control characters are escaped, and only the first line of an event starts at the left margin. Tracebacks
keep their line breaks, and are indented.

Elsewhere: what a line contains (log.py).
"""

from collections.abc import MutableMapping
from typing import Any, Final

import structlog

from supervisor.core.runtime.formatting import escaped

_EVENT_WIDTH: Final = 28
_MULTILINE_FIELDS: Final = ("exception", "stack")
_UNQUOTED_FIELDS: Final = ("event", "level", "timestamp", "logger", "logger_name")


class _Quoted:
    """Makes structlog print a string's repr. It prints most strings unquoted."""

    def __init__(self, text: str) -> None:
        self._text = text

    def __repr__(self) -> str:
        return repr(self._text)


class ConsoleLine:
    """Renders the fields of one event."""

    def __init__(self, *, colors: bool) -> None:
        self._render = structlog.dev.ConsoleRenderer(
            _EVENT_WIDTH,  # by position: its keyword differs between releases of structlog
            colors=colors,
            exception_formatter=structlog.dev.plain_traceback,
        )

    def __call__(self, logger: Any, method: str, fields: MutableMapping[str, Any]) -> str:
        return self._render(
            logger, method, {escaped(str(key)): _format_value(key, value) for key, value in fields.items()}
        )


def _format_value(key: str, value: Any) -> Any:
    if key in _MULTILINE_FIELDS and value is not None:
        return "\n".join(f"    {escaped(line)}" for line in str(value).split("\n"))
    if not isinstance(value, str) or value.isprintable():
        return value
    return escaped(value) if key in _UNQUOTED_FIELDS else _Quoted(value)
