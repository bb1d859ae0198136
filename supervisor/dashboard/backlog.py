"""Says how large a backlog is, whether it grows or shrinks, and when it will be empty.

Elsewhere: the counts (db/queries/depths.py) and their history (db/queries/backlog.py).
"""

from collections.abc import Mapping, Sequence
from typing import Any, Final

from supervisor.db.queries.backlog import BacklogSample, BacklogSize
from supervisor.db.queries.status import QueueDepth
from supervisor.runtime.formatting import count, length

_SHORTEST_S: Final = 20.0
_RECENT_S: Final = 180.0
_LONGEST_S: Final = 900.0
_KEEPING_UP_S: Final = 5.0


def size_words(size: BacklogSize | Mapping[str, Any]) -> str:
    """A backlog as 2,580, as about 50,000, or as 10,000+. A mapping is what `described` returns."""
    jobs, margin, at_least = size if isinstance(size, BacklogSize) else map(size.__getitem__, BacklogSize._fields)
    if at_least or not margin:
        return count(jobs, at_least)
    return f"about {count(_rounded(jobs))}"


def _rounded(number: float) -> int:
    """*number* with two significant digits."""
    return int(float(f"{number:.2g}"))


def described(depths: Sequence[QueueDepth], name: str, history: Sequence[BacklogSample], points: int) -> dict[str, Any]:
    """The backlog of *depths* together, which has this *name* in a *history* of minutes."""
    size = BacklogSize.of(*depths)
    age_s = max((one.counted_s_ago or 0.0 for one in depths), default=0.0)
    waited_s = max((one.oldest_due_s or 0.0 for one in depths), default=0.0)
    per_s = growth_per_s(size, age_s, name, history) if waited_s >= _KEEPING_UP_S else None
    empty_in_s = size.jobs / -per_s if per_s is not None and per_s < 0 else None
    return {
        **size._asdict(),
        "per_minute": None if per_s is None else 60 * per_s,
        "empty_in_s": empty_in_s,
        "trend": _trend_words(per_s, empty_in_s),
        "line": [one.jobs if one else 0 for one in over_time(name, history, points)[:-1]] + [size.jobs],
    }


def over_time(name: str, history: Sequence[BacklogSample], points: int) -> list[BacklogSize | None]:
    """The backlog in each period, the oldest first. None where nothing was recorded."""
    sizes = {sample.period: sample.size(name) for sample in history}
    return [sizes.get(period) for period in range(points)]


def growth_per_s(size: BacklogSize, age_s: float, name: str, history: Sequence[BacklogSample]) -> float | None:
    """How fast a backlog grows, which was counted *age_s* seconds ago. None if the history cannot tell.

    It compares with the latest sample. If the difference is within an estimate's margin, it goes further back.
    """
    steady = False
    for sample in history:
        seconds, earlier = sample.age_s - age_s, sample.size(name)
        if seconds < _SHORTEST_S:
            continue
        if size.at_least or earlier is None or earlier.at_least or seconds > (_LONGEST_S if steady else _RECENT_S):
            break
        change = size.jobs - earlier.jobs
        if steady and abs(change) > 3 * size.margin:  # a sudden change that is over
            break
        if abs(change) > size.margin or not size.margin:
            return change / seconds
        steady = True
    return 0.0 if steady else None


def _trend_words(per_s: float | None, empty_in_s: float | None) -> str:
    if not per_s:
        return "" if per_s is None else "not shrinking"
    rate = f"by {count(max(1, _rounded(abs(60 * per_s))))} a minute"
    if empty_in_s is None:
        return f"growing {rate}"
    return f"shrinking {rate}, empty in about {length(max(1, round(empty_in_s / 60)) * 60)}"
