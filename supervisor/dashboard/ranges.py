"""The ranges of time that pages offer. None may have more periods than the table run_stats keeps: 144."""

from typing import Final, NamedTuple

from supervisor.core.db.queries.run_stats import MINUTE_S, QUARTER_HOUR_S, SIX_HOURS_S


class ChartRange(NamedTuple):
    """A time up to now, labelled `label`. Charts show it as `points` periods, and sparklines as `bars` counts."""

    label: str
    period_s: int
    points: int
    bars: int

    @property
    def seconds(self) -> int:
        """Its length."""
        return self.period_s * self.points


RANGES: Final = {
    "15m": ChartRange("15 minutes", MINUTE_S, 15, 15),
    "1h": ChartRange("hour", MINUTE_S, 60, 30),
    "6h": ChartRange("6 hours", QUARTER_HOUR_S, 24, 24),
    "24h": ChartRange("24 hours", QUARTER_HOUR_S, 96, 24),
    "7d": ChartRange("7 days", SIX_HOURS_S, 28, 28),
    "30d": ChartRange("30 days", SIX_HOURS_S, 120, 30),
}
