"""Draws periods of a job's life as bars on one axis of time.

Always true: the markup contains only numbers and texts of this package. The colours come from the style sheet.
"""

from collections.abc import Sequence
from typing import Final

from markupsafe import Markup

from supervisor.core.control.time_spent import ACTIVITIES, Period, format_precise_duration

_MIN_WIDTH_PERCENT: Final = 0.6  # so that a step of milliseconds shows beside a wait of days
_RECT: Final = Markup('<rect class="in-{}" x="{:.2f}%" width="{:.2f}%" height="100%"><title>{} {}</title></rect>')


def bars(lifetime: Sequence[Period], *periods: Period) -> Markup:
    """*periods* on an axis from the beginning of *lifetime* to its end. What lies outside is left out."""
    if not lifetime:
        return Markup()
    began, ended = lifetime[0].began, lifetime[-1].ended
    rects = []
    for period in periods:
        start, end = (
            100 * ((at - began) / (ended - began)) for at in (max(period.began, began), min(period.ended, ended))
        )
        if start <= end and period.activity != "unknown":
            width = max(end - start, _MIN_WIDTH_PERCENT if len(periods) == 1 else 0)
            tooltip = format_precise_duration(period.seconds), ACTIVITIES[period.activity]
            rects.append(_RECT.format(period.activity, min(start, 100 - width), width, *tooltip))
    return Markup('<svg class="time" aria-hidden="true">{}</svg>').format(Markup().join(rects)) if rects else Markup()
