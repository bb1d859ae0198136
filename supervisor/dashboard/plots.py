"""Turns the figures of the page Charts into shapes and labels. The template draws them as SVG.

A plot is one unit wide for each period, and 100 high. The browser stretches it, so the labels are not part of it.
"""

from collections.abc import Sequence
from datetime import UTC, datetime
from math import ceil, floor, inf, log10
from typing import Final, NamedTuple

from supervisor.core.db.queries.backlog import BacklogSize
from supervisor.core.db.queries.run_stats import DurationHistogram, Stats
from supervisor.core.runtime.formatting import format_duration
from supervisor.dashboard.backlog import format_backlog_size

_DAY_S: Final = 86_400
_TICKS_S: Final = (300, 900, 7_200, 21_600, 2 * _DAY_S, 7 * _DAY_S)
_MAX_TICKS: Final = 5
_MAX_LEVELS: Final = 7
_LEVELS_S: Final = (0.001, 0.01, 0.1, 1, 10, 60, 600, 3_600, 21_600, 2 * _DAY_S, 30 * _DAY_S)


class Plot(NamedTuple):
    """SVG paths by their class, the labelled levels (percent from the top), and the figures of each period in words."""

    paths: dict[str, str]
    levels: list[tuple[float, str]]
    readings: list[str]


def duration(seconds: float | None) -> str:
    """A duration that may be far below a second."""
    if seconds is None or seconds >= 0.9995:
        return format_duration(seconds).replace(".0 s", " s")
    return f"{seconds * 1000:.0f} ms" if seconds >= 0.00095 else "< 1 ms"


def within(times: DurationHistogram, percent: int) -> str:
    """The time that *percent* of the durations do not exceed, as exactly as the buckets know it."""
    bound = times.percentile_bound_s(percent)
    if bound == inf:
        return f"> {duration(_last_bound(times))}"
    return "-" if bound is None else f"≤ {duration(bound)}"


def _last_bound(times: DurationHistogram) -> float:
    return max(bound for bound in times.buckets if bound != inf)


def ticks(start_s: int, seconds: int) -> list[tuple[float, int, str]]:
    """Round times in a range: the place of each in percent from the left, its seconds since 1970, and its label."""
    step = next(step for step in _TICKS_S if seconds / step <= _MAX_TICKS)
    time_format = "%b %d" if step >= _DAY_S else "%H:%M"
    positions = {
        at: round(100 * (at - start_s) / seconds, 1) for at in range(start_s + -start_s % step, start_s + seconds, step)
    }
    return [(x, at, f"{datetime.fromtimestamp(at, UTC):{time_format}}") for at, x in positions.items() if x < 96]


def run_ends_plot(periods: Sequence[Stats], ends: Sequence[str]) -> Plot:
    """Stacked bars: how many runs of each period had each of *ends*."""
    counts = [{end: period.outcome_counts.get(end, 0) for end in ends} for period in periods]
    readings = [", ".join(f"{n:,} {end}" for end, n in by_outcome.items() if n) or "none" for by_outcome in counts]
    return _bars(counts, ends, readings)


def backlog_plot(sizes: Sequence[BacklogSize | None]) -> Plot:
    """Bars: how many jobs were due in each period."""
    readings = [f"{format_backlog_size(size)} due" if size else "none recorded" for size in sizes]
    return _bars([{"due": size.jobs if size else 0} for size in sizes], ("due",), readings)


def _bars(counts: Sequence[dict[str, int]], parts: Sequence[str], readings: list[str]) -> Plot:
    half = max(1, ceil(max(sum(by_outcome.values()) for by_outcome in counts) / 2))
    unit = 10 ** floor(log10(half))
    top = 2 * ceil(half / unit) * unit
    paths = dict.fromkeys(parts, "")
    for x, by_outcome in enumerate(counts):
        y = 100.0
        for end, count in by_outcome.items():
            if count:
                height = max(0.8, 100 * count / top)  # a single run among thousands must be seen
                paths[end] += f"M{x}.1 {y:.1f}v-{height:.1f}h.8v{height:.1f}z"
                y -= height
    return Plot(paths, [(0, _abbreviate(top)), (50, _abbreviate(top // 2)), (100, "0")], readings)


def _abbreviate(count: int) -> str:
    return next((f"{count / size:g}{unit}" for size, unit in ((10**6, "M"), (10**3, "k")) if count >= size), str(count))


def times_plot(periods: Sequence[DurationHistogram]) -> Plot:
    """The mean as a line, in front of an area up to the 95th percentile. The scale is logarithmic."""
    values = {
        x: (mean, _last_bound(period) if bound == inf else bound)
        for x, period in enumerate(periods)
        if (mean := period.mean_s) is not None and (bound := period.percentile_bound_s(95)) is not None
    }
    plotted_s = [seconds for pair in values.values() for seconds in pair] or [1]
    low = max((level for level in _LEVELS_S if level < min(plotted_s)), default=_LEVELS_S[0])
    high = min((level for level in _LEVELS_S if level >= max(plotted_s)), default=_LEVELS_S[-1])

    def y(seconds: float) -> float:
        return round(100 * log10(high / min(high, max(low, seconds))) / log10(high / low), 1)

    paths = {
        "bound": "".join(f"M{x} 100V{y(bound)}h1V100z" for x, (_, bound) in values.items()),
        "mean": "".join(f"{'L' if x - 1 in values else 'M'}{x}.4 {y(mean)}h.2" for x, (mean, _) in values.items()),
    }
    readings = [
        f"mean {duration(period.mean_s)}, 95% {within(period, 95)}" if x in values else "none"
        for x, period in enumerate(periods)
    ]
    levels = [(y(level), duration(level)) for level in reversed(_LEVELS_S) if low <= level <= high]
    return Plot(paths, levels[:: ceil(len(levels) / _MAX_LEVELS)], readings)
