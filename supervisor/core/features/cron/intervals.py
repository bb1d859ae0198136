"""Validates and converts a schedule's interval, which is stored as text such as "every 90m", and its jitter.

Elsewhere: the same rules in SQL (timing_of in core/features/cron/sql/timing.sql); ticks (timetable.py).
"""

import re
from typing import Final

from supervisor.core.model.job_options import check_seconds
from supervisor.errors import InvalidJob, InvalidSchedule

_MAX_INTERVAL_S: Final = 366 * 86_400.0
_UNIT_SECONDS: Final = {"d": 86_400, "h": 3600, "m": 60, "s": 1}
_STORED_INTERVAL: Final = re.compile(r"every ([1-9][0-9]{0,7})([dhms])")


def interval_text(every: object) -> str:
    """Return the text that is stored for the interval *every*. Raises InvalidSchedule."""
    seconds = _seconds("every", every, zero=False)
    if seconds % 1:
        raise InvalidSchedule("every", "must be whole seconds, from 1 second to 366 days")
    return next(f"every {int(seconds) // size}{unit}" for unit, size in _UNIT_SECONDS.items() if seconds % size == 0)


def interval_of(text: object) -> int | None:
    """Parse the output of `interval_text` into seconds. Return None for anything else, such as a cron expression."""
    match = _STORED_INTERVAL.fullmatch(text) if isinstance(text, str) else None
    return None if match is None else int(match[1]) * _UNIT_SECONDS[match[2]]


def check_jitter(jitter: object) -> float:
    """Return *jitter* in seconds; 0 for None. Raises InvalidSchedule."""
    return 0.0 if jitter is None else _seconds("jitter", jitter, zero=True)


def _seconds(field: str, value: object, *, zero: bool) -> float:
    try:
        return check_seconds(field, value, _MAX_INTERVAL_S, allow_zero=zero)
    except InvalidJob as error:
        raise InvalidSchedule(error.field, error.reason) from None
