"""The lines that are kept of one run's log: its first and its last ones.

    lines of the log --Excerpt.add--> the first 100, the last 100 --Excerpt.text--> JSON --read_lines--> LogLine

A run keeps 64 KiB, and a line of more than 16 KiB loses its middle. Each job of a batch keeps the lines of the call.
These jobs share the 64 KiB, but each gets at least 4 KiB.

Always true: lines are numbered as they come, so a gap in the numbers says how many are left out. The text is ASCII, so
a database of any encoding can store any line. `add` takes no lock: threads and signal handlers log too.

Elsewhere: hiding passwords (runtime/log.py); storing (features/job_logs/worker.py).
"""

import itertools
import json
import time
from collections.abc import Iterable, Mapping
from datetime import UTC, datetime
from json.encoder import encode_basestring_ascii
from typing import Any, Final, NamedTuple

MOST_LINES: Final = 200
MOST_BYTES: Final = 64 * 1024
LEAST_BYTES: Final = 4 * 1024
_HALF: Final = MOST_LINES // 2


class LogLine(NamedTuple):
    """One line of a run. `left_out` lines came right before it and are not kept."""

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
    """Collects the lines of one run. Its text has at most *most_bytes*, and one line a quarter of them."""

    __slots__ = ("_lines", "_most_bytes", "_numbers")

    def __init__(self, most_bytes: int = MOST_BYTES) -> None:
        self._most_bytes = most_bytes
        self._numbers = itertools.count(1)
        self._lines: dict[int, tuple[int, str]] = {}  # by place; the later half of the places is used in turns

    def add(self, line: Mapping[str, Any]) -> None:
        """Add a line of the log, whose values are JSON data."""
        number = next(self._numbers)
        place = number if number <= _HALF else -(number % _HALF)
        self._lines[place] = number, _written(number, line, self._most_bytes // 4)

    def text(self) -> tuple[int, str]:
        """How many lines were added, and those that are kept as a JSON array."""
        lines = sorted(self._lines.copy().values())
        if len(lines) == 1:  # most runs log one line
            return lines[0][0], f"[{lines[0][1]}]"
        texts = [text for _, text in lines]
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
    """*text* without its middle: a traceback has its cause at the end."""
    if len(text) <= chars:
        return text
    half = chars // 2
    return f"{text[:half]} [{len(text) - 2 * half} characters left out] {text[len(text) - half :]}"


def read_lines(text: str) -> list[LogLine]:
    """The lines in the *text* of an excerpt. NaN becomes text and half a surrogate pair "?", so all can be printed."""
    printable = json.dumps(json.loads(text, parse_constant=str), ensure_ascii=False).encode(errors="replace")
    lines, before = [], 0
    for number, at, level, logger, message, exception, fields in json.loads(printable):
        when = datetime.fromtimestamp(at, UTC)
        lines.append(LogLine(number, when, level, logger, message, fields, exception or None, number - before - 1))
        before = number
    return lines
