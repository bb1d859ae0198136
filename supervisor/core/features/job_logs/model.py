"""Keeps an excerpt of one run's log: its first and last lines.

    lines of the log --Excerpt.add--> the first 100, the last 100 --Excerpt.text--> JSON --read_lines--> LogLine

A run keeps 64 KiB, and a line over 16 KiB is cut in the middle. Each job of a batch gets a copy of the call's lines.
These jobs share the 64 KiB, but each gets at least 4 KiB.

Always true: lines are numbered consecutively, so a gap shows how many were omitted. The text is ASCII, so it can be
stored in any database encoding. `add` takes no lock, because threads and signal handlers log too.

Elsewhere: masking passwords (core/runtime/log.py); storing (worker.py).
"""

import itertools
import json
import time
from collections.abc import Iterable, Mapping
from datetime import UTC, datetime
from json.encoder import encode_basestring_ascii
from operator import itemgetter
from typing import Any, Final, NamedTuple

MAX_LINES: Final = 200
MAX_LOG_BYTES: Final = 64 * 1024
"""The maximum size of one run's stored log."""
MIN_LOG_BYTES: Final = 4 * 1024
"""The minimum share of that size for each job of a batch."""
_LINES_PER_END: Final = MAX_LINES // 2


class LogLine(NamedTuple):
    """One line of a run's log. `left_out` is the number of omitted lines just before it."""

    number: int
    at: datetime
    level: str
    logger: str
    message: str
    fields: dict[str, Any]
    exception: str | None
    left_out: int

    @property
    def details(self) -> str:
        """The fields as text: rows=3 file="a.csv"."""
        return " ".join(f"{name}={json.dumps(value, ensure_ascii=False)}" for name, value in self.fields.items())


class Excerpt:
    """Collects the lines of one run, in at most *max_bytes*. A single line may use a quarter of that."""

    __slots__ = ("_lines", "_max_bytes", "_numbers")

    def __init__(self, max_bytes: int = MAX_LOG_BYTES) -> None:
        self._max_bytes = max_bytes
        self._numbers = itertools.count(1)
        self._lines: dict[int, tuple[int, str]] = {}  # keys <= 0 form a ring buffer for the last lines

    def add(self, line: Mapping[str, Any]) -> None:
        """Add a line of the log, whose values are JSON data."""
        number = next(self._numbers)
        slot = number if number <= _LINES_PER_END else -(number % _LINES_PER_END)
        self._lines[slot] = number, _encode_line(number, line, self._max_bytes // 4)

    def text(self) -> tuple[int, str]:
        """Return the number of lines added, and the kept lines as a JSON array."""
        lines = sorted(self._lines.copy().values())
        texts = list(map(itemgetter(1), lines))
        if lines and len(joined := ",".join(texts)) < self._max_bytes // 2:  # most runs log little
            return lines[-1][0], f"[{joined}]"
        first = _take_within(texts, self._max_bytes // 2)
        last = _take_within(reversed(texts[len(first) :]), self._max_bytes - len(",".join(first)) - 2)
        return lines[-1][0] if lines else 0, f"[{','.join(first + last[::-1])}]"


def _take_within(texts: Iterable[str], bytes_left: int) -> list[str]:
    """The first of *texts* that fit into *bytes_left* bytes, with a comma for each."""
    kept_texts = []
    for text in texts:
        bytes_left -= len(text) + 1
        if bytes_left < 0:
            break
        kept_texts.append(text)
    return kept_texts


def _encode_line(number: int, line: Mapping[str, Any], max_bytes: int) -> str:
    """A line as JSON of at most *max_bytes*. If it is longer, its parts are cut until it fits."""
    fields = dict(line)
    pop_field = fields.pop
    pop_field("timestamp", None)
    texts = (
        str(pop_field("level", "")),
        str(pop_field("logger", "")),
        str(pop_field("event", "")),
        str(pop_field("exception", "")),
    )
    head = f"{number}, {time.time_ns() // 1_000_000}e-3"
    encoded = _json_array(head, texts, fields)
    max_chars = max_bytes
    if len(encoded) > max_bytes:
        fields_json = json.dumps(fields, ensure_ascii=False)
        while len(encoded) > max_bytes:
            max_chars //= 2
            short_fields = fields if len(fields_json) <= max_chars else {"fields": _shorten(fields_json, max_chars)}
            encoded = _json_array(head, [_shorten(text, max_chars) for text in texts], short_fields)
    return encoded


def _json_array(head: str, texts: Iterable[str], fields: Mapping[str, Any]) -> str:
    return f"[{head}, {', '.join(map(encode_basestring_ascii, texts))}, {json.dumps(fields) if fields else '{}'}]"


def _shorten(text: str, max_chars: int) -> str:
    """Shorten *text* in the middle, because the important part of a traceback is its end."""
    if len(text) <= max_chars:
        return text
    half = max_chars // 2
    return f"{text[:half]} [{len(text) - 2 * half} characters left out] {text[len(text) - half :]}"


def read_lines(text: str) -> list[LogLine]:
    """Parse the *text* of an excerpt. To make it printable, NaN becomes a string and a lone surrogate becomes "?"."""
    printable = json.dumps(json.loads(text, parse_constant=str), ensure_ascii=False).encode(errors="replace")
    lines = []
    previous_number = 0
    for number, at, level, logger, message, exception, fields in json.loads(printable):
        logged_at = datetime.fromtimestamp(at, UTC)
        lines.append(
            LogLine(number, logged_at, level, logger, message, fields, exception or None, number - previous_number - 1)
        )
        previous_number = number
    return lines
