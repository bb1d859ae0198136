"""Numbers, durations and texts in a readable form. The command line and the dashboard share these functions.

Elsewhere: tables and colours of the command line (tools/cli/output.py), pages (dashboard/).
"""

import itertools
import json
import unicodedata
from collections.abc import Iterable
from datetime import UTC, datetime
from typing import Any

PERIODS = {1.0: "s", 60.0: "min", 3600.0: "h", 86400.0: "d"}
_SIZES = ((2**40, "TiB"), (2**30, "GiB"), (2**20, "MiB"), (2**10, "KiB"))


def clean(text: object) -> str:
    """*text* on one line, without control characters."""
    return "".join(char if _is_text(char) else " " if char in "\r\n\t" else "\ufffd" for char in str(text))


def escaped(text: str) -> str:
    """*text* on one line, with its control characters written as in Python."""
    return text if text.isprintable() else "".join(char if _is_text(char) else ascii(char)[1:-1] for char in text)


def _is_text(char: str) -> bool:
    """Whether *char* is safe to display. Some scripts need non-ASCII spaces and the zero-width joiners."""
    return char.isprintable() or char in "\u200c\u200d" or unicodedata.category(char) == "Zs"


def count(number: int, capped: bool = False) -> str:
    """1234567 as 1,234,567; with *capped*, a count that stopped at its limit, as 10,000+."""
    return f"{number:,}+" if capped else f"{number:,}"


def format_duration(seconds: float | None) -> str:
    """A duration in its two largest units, as in 3 h 20 min."""
    if seconds is None:
        return "-"
    seconds = max(0.0, seconds)
    if seconds < 60:
        return f"{seconds:.1f} s" if seconds < 10 else f"{seconds:.0f} s"
    units = ((86400, "d"), (3600, "h"), (60, "min"), (1, "s"))
    for (size, name), (smaller, smaller_name) in itertools.pairwise(units):
        if seconds >= size:
            whole, remainder = divmod(round(seconds), size)
            return (
                f"{whole} {name} {remainder // smaller} {smaller_name}" if remainder // smaller else f"{whole} {name}"
            )
    return f"{seconds:.0f} s"


def ago(at: datetime | None, *, suffix: str = " ago") -> str:
    """The time from now to *at*, as in "5 min ago" or "in 5 min". *suffix* follows a time in the past."""
    if at is None:
        return "-"
    seconds = (datetime.now(UTC) - at).total_seconds()
    return format_duration(seconds) + suffix if seconds >= 0 else f"in {format_duration(-seconds)}"


def rate(limit: int | None, period_s: float | None) -> str | None:
    """A rate as 10/s, 100/min, 1000/h, 5/30d, or 20/90s."""
    if limit is None or period_s is None:
        return None
    unit_s = max((seconds for seconds in PERIODS if period_s % seconds == 0), default=1.0)
    number = f"{period_s / unit_s:f}".rstrip("0").removesuffix(".")
    return f"{limit}/{'' if number == '1' else number}{PERIODS[unit_s]}"


def size(number: int | None) -> str:
    """A number of bytes in the largest unit that fits, as in 1.5 MiB."""
    if number is None:
        return "-"
    for unit, name in _SIZES:
        if number >= unit:
            return f"{number / unit:.1f} {name}" if number < 100 * unit else f"{number / unit:.0f} {name}"
    return f"{number} B"


def first_line(text: str | None, max_chars: int = 200) -> str | None:
    """The first line of an error's text, cut to *max_chars*."""
    if not text:
        return None
    line = clean(text.strip().splitlines()[0] if text.strip() else "")
    return line if len(line) <= max_chars else line[: max_chars - 1] + "…"


def count_with_noun(number: int, singular: str, plural: str) -> str:
    """*number* followed by the singular or the plural phrase, such as "1 job is" or "2 jobs are"."""
    return f"{number:,} {singular if number == 1 else plural}"


def first_few(items: Iterable[object], limit: int = 10) -> str:
    """The first *limit* of *items* and the number of the others, as in "a, b and 3 more"."""
    texts = list(map(str, items))
    return ", ".join(texts[:limit]) + (f" and {len(texts) - limit:,} more" if len(texts) > limit else "")


def with_article(noun: str) -> str:
    """*noun* after "a" or "an", such as "an int" or "a UUID"."""
    return f"{'an' if noun[:1].lower() in 'aeio' else 'a'} {noun}"


def indented_json(value: object, **options: Any) -> str:
    """Return *value* as indented JSON. Raises RecursionError where `json.dumps` would indent gigabytes."""
    return "".join(json.JSONEncoder(ensure_ascii=False, indent=2, **options).iterencode(value))
