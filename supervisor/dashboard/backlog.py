"""Says how large a backlog is, whether it grows or shrinks, and when it will be empty.

Elsewhere: the counts (core/db/queries/depths.py) and their history (core/db/queries/backlog.py).
"""

from collections.abc import Collection, Mapping, Sequence
from typing import Any, Final, NamedTuple

from supervisor.core.db.queries.backlog import BacklogSample, BacklogSize
from supervisor.core.db.queries.status import QueueDepth
from supervisor.core.runtime.formatting import count, format_duration

_MIN_TREND_S: Final = 20.0
_MAX_LATEST_SAMPLE_AGE_S: Final = 180.0
_MAX_TREND_S: Final = 900.0
_MIN_WAIT_FOR_TREND_S: Final = 5.0


class _Trend(NamedTuple):
    """By how many jobs a backlog has grown per second, on average over the last `over_s` seconds."""

    per_s: float
    over_s: float


def format_backlog_size(size: BacklogSize | Mapping[str, Any]) -> str:
    """A backlog as 2,580, as about 50,000, or as 10,000+. A mapping is what `describe_backlog` returns."""
    jobs, margin, at_least = size if isinstance(size, BacklogSize) else map(size.__getitem__, BacklogSize._fields)
    if at_least or not margin:
        return count(jobs, at_least)
    return f"about {count(_rounded(jobs))}"


def _rounded(number: float) -> int:
    """*number* with two significant digits."""
    return int(float(f"{number:.2g}"))


def describe_backlog(
    depths: Sequence[QueueDepth],
    name: str,
    history: Sequence[BacklogSample],
    points: int,
    stalled: Collection[str] = (),
) -> dict[str, Any]:
    """The backlog of *depths* together, which has this *name* in a *history* of minutes.

    The *stalled* queues have jobs whose handler cannot start, so they will not become empty at any rate.
    """
    size = BacklogSize.of(*depths)
    age_s = max((depth.counted_s_ago or 0.0 for depth in depths), default=0.0)
    waited_s = max((depth.oldest_due_s or 0.0 for depth in depths), default=0.0)
    trend = _trend(size, age_s, name, history) if waited_s >= _MIN_WAIT_FOR_TREND_S else None
    paused = [depth.paused for depth in depths if depth.due]
    if paused and all(paused) and trend and trend.per_s <= 0:  # that was before the pause
        trend = None
    empty_in_s = size.jobs / -trend.per_s if trend and trend.per_s < 0 and not any(paused) else None
    phrases = [_format_trend(trend, size)] if trend else []
    if any(paused):
        phrases.append("paused" if all(paused) else "partly paused")
    elif any(depth.due and depth.queue in stalled for depth in depths):
        empty_in_s = None
        phrases.append("a handler cannot start")
    elif empty_in_s is not None:
        phrases.append(f"empty in about {format_duration(max(1, round(empty_in_s / 60)) * 60)} at that rate")
    return {
        **size._asdict(),
        "per_minute": trend and 60 * trend.per_s,
        "empty_in_s": empty_in_s,
        "trend": ", ".join(phrases),
        "line": [size.jobs if size else 0 for size in backlog_over_time(name, history, points)[:-1]] + [size.jobs],
    }


def backlog_over_time(name: str, history: Sequence[BacklogSample], points: int) -> list[BacklogSize | None]:
    """The backlog in each period, the oldest first. None where nothing was recorded."""
    sizes = {sample.period: sample.size(name) for sample in history}
    return [sizes.get(period) for period in range(points)]


def _trend(size: BacklogSize, age_s: float, name: str, history: Sequence[BacklogSample]) -> _Trend | None:
    """The trend of a backlog that was counted *age_s* seconds ago. None if the history cannot tell.

    It compares with the latest sample. If the difference is within an estimate's margin, it goes further back.
    """
    steady, steady_jobs = None, 0
    for sample in history:
        seconds, earlier = sample.age_s - age_s, sample.size(name)
        if seconds < _MIN_TREND_S:
            continue
        if (
            size.at_least
            or earlier is None
            or earlier.at_least
            or seconds > (_MAX_TREND_S if steady else _MAX_LATEST_SAMPLE_AGE_S)
        ):
            break
        # If the earlier rate had continued, the later period would have shown it clearly. So that change is over.
        if steady and abs(steady_jobs - earlier.jobs) * steady.over_s > 2 * size.margin * (seconds - steady.over_s):
            break
        change = size.jobs - earlier.jobs
        if abs(change) > size.margin or not size.margin:
            return _Trend(change / seconds, seconds)
        steady, steady_jobs = _Trend(0.0, seconds), earlier.jobs
    return steady


def _format_trend(trend: _Trend, size: BacklogSize) -> str:
    period = f"over the last {format_duration(trend.over_s if trend.over_s < 60 else round(trend.over_s / 60) * 60)}"
    if not trend.per_s:
        return f"{'no measurable change' if size.margin else 'unchanged'} {period}"
    rate = count(max(1, _rounded(abs(60 * trend.per_s))))
    return f"{'growing' if trend.per_s > 0 else 'shrinking'} by {rate} a minute {period}"
