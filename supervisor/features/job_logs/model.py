"""Keeps an excerpt of one run's log: its first and last lines.

    lines of the log --Excerpt.add--> the first 100, the last 100 --Excerpt.text--> JSON --read_lines--> LogLine

A run keeps 64 KiB, and a line over 16 KiB is cut in the middle. Each job of a batch gets a copy of the call's lines.
These jobs share the 64 KiB, but each gets at least 4 KiB.

Always true: lines are numbered consecutively, so a gap shows how many were omitted. The text is ASCII, so it can be
stored in any database encoding. `add` takes no lock, because threads and signal handlers log too.

Elsewhere: masking passwords (runtime/log.py); storing (worker.py).
"""

import itertools
import json
import time
from collections.abc import Iterable, Mapping
from datetime import UTC, datetime
from json.encoder import encode_basestring_ascii
from operator import itemgetter
from typing import Any, Final, NamedTuple

MOST_LINES: Final = 200
MOST_BYTES: Final = 64 * 1024
LEAST_BYTES: Final = 4 * 1024
_HALF: Final = MOST_LINES // 2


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
    """Collects the lines of one run, in at most *most_bytes*. A single line may use a quarter of that."""

    __slots__ = ("_lines", "_most_bytes", "_numbers")

    def __init__(self, most_bytes: int = MOST_BYTES) -> None:
        self._most_bytes = most_bytes
        self._numbers = itertools.count(1)
        self._lines: dict[int, tuple[int, str]] = {}  # keys <= 0 form a ring buffer for the last lines

    def add(self, line: Mapping[str, Any]) -> None:
        """Add a line of the log, whose values are JSON data."""
        number = next(self._numbers)
        place = number if number <= _HALF else -(number % _HALF)
        self._lines[place] = number, _written(number, line, self._most_bytes // 4)

    def text(self) -> tuple[int, str]:
        """Return the number of lines added, and the kept lines as a JSON array."""
        lines = sorted(self._lines.copy().values())
        texts = list(map(itemgetter(1), lines))
        if lines and len(whole := ",".join(texts)) < self._most_bytes // 2:  # most runs log little
            return lines[-1][0], f"[{whole}]"
        first = _fitting(texts, self._most_bytes // 2)
        last = _fitting(reversed(texts[len(first) :]), self._most_bytes - len(",".join(first)) - 2)
        return lines[-1][0] if lines else 0, f"[{','.join(first + last[::-1])}]"


def _fitting(texts: Iterable[str], room: int) -> list[str]:
    """The first of *texts* that fit into *room* bytes, with a comma for each."""
    taken = []
    for text in texts:
        room -= len(text) + 1
        if room < 0:
            break
        taken.append(text)
    return taken


def _written(number: int, line: Mapping[str, Any], most_bytes: int) -> str:
    """A line as JSON of at most *most_bytes*. If it is longer, its parts are cut until it fits."""
    fields = dict(line)
    take = fields.pop
    take("timestamp", None)
    texts = str(take("level", "")), str(take("logger", "")), str(take("event", "")), str(take("exception", ""))
    head = f"{number}, {time.time_ns() // 1_000_000}e-3"
    written, chars = _array(head, texts, fields), most_bytes
    if len(written) > most_bytes:
        as_text = json.dumps(fields, ensure_ascii=False)
        while len(written) > most_bytes:
            chars //= 2
            short = fields if len(as_text) <= chars else {"fields": _cut(as_text, chars)}
            written = _array(head, [_cut(text, chars) for text in texts], short)
    return written


def _array(head: str, texts: Iterable[str], fields: Mapping[str, Any]) -> str:
    return f"[{head}, {', '.join(map(encode_basestring_ascii, texts))}, {json.dumps(fields) if fields else '{}'}]"


def _cut(text: str, chars: int) -> str:
    """Shorten *text* in the middle, because the important part of a traceback is its end."""
    if len(text) <= chars:
        return text
    half = chars // 2
    return f"{text[:half]} [{len(text) - 2 * half} characters left out] {text[len(text) - half :]}"


def read_lines(text: str) -> list[LogLine]:
    """Parse the *text* of an excerpt. To make it printable, NaN becomes a string and a lone surrogate becomes "?"."""
    printable = json.dumps(json.loads(text, parse_constant=str), ensure_ascii=False).encode(errors="replace")
    lines, before = [], 0
    for number, at, level, logger, message, exception, fields in json.loads(printable):
        when = datetime.fromtimestamp(at, UTC)
        lines.append(LogLine(number, when, level, logger, message, fields, exception or None, number - before - 1))
        before = number
    return lines
