"""Parses durations such as 1h30m, for settings, the command line and the dashboard.

Elsewhere: formatting durations (formatting.py).
"""

import re
from collections.abc import Mapping
from typing import Final

from supervisor.core.runtime.advice import warn

SECONDS_PER_UNIT: Final = {
    **dict.fromkeys(("s", "sec", "secs", "second", "seconds"), 1.0),
    **dict.fromkeys(("ms", "msec", "millisecond", "milliseconds"), 0.001),
    **dict.fromkeys(("m", "min", "mins", "minute", "minutes"), 60.0),
    **dict.fromkeys(("h", "hr", "hour", "hours"), 3600.0),
    **dict.fromkeys(("d", "day", "days"), 86400.0),
    **dict.fromkeys(("w", "week", "weeks"), 7 * 86400.0),
}
_PART: Final = re.compile(r"\s*(\d+(?:\.\d+)?)\s*([A-Za-z]+)\s*")


def parse_with_units(text: str, units: Mapping[str, float] = SECONDS_PER_UNIT) -> float | None:
    """Parse *text*, such as 1h30m, as a sum of numbers with *units*. Returns None if it has another form."""
    parts = _PART.findall(text)
    # M may be months.
    units_are_known = all(unit.lower() in units and (unit != "M" or units is not SECONDS_PER_UNIT) for _, unit in parts)
    if not parts or not units_are_known or _PART.sub("", text):
        return None
    return sum(float(number) * units[unit.lower()] for number, unit in parts)


def parse_seconds(text: str) -> float:
    """*text* in seconds. A number without a unit is seconds too. Raises ValueError."""
    parts = _PART.findall(text)
    if text.rstrip()[-1:].isdecimal() and parts and SECONDS_PER_UNIT.get(parts[-1][1].lower(), 0) > 60:
        advice = "its last number has no unit, so it counts as seconds. For minutes, write 1h30m instead of 1h30"
        warn(f"duration {text!r}: {advice}")
    total = parse_with_units(text + "s" if text.rstrip()[-1:].isdecimal() else text)
    if total is None:
        raise ValueError("is not a duration: write 90 (seconds), 10s, 5m, 1h30m or 2d")
    return total
