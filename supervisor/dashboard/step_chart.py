"""Arranges the steps of a workflow and their compensations as rows on one time axis.

Always true: the axis keeps the order of all times. It is linear, except that long waits are shortened, so that a step
of milliseconds still shows beside a wait of days. The markup contains only numbers and texts of this package.

Elsewhere: the table (templates/job_steps.html); the bars of a job's runs (time_bars.py).
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from itertools import pairwise
from typing import Final

from markupsafe import Markup

from supervisor.control.handler_steps import HandlerStep
from supervisor.control.time_spent import Period, of_step
from supervisor.db.schema.constants import TIMER_STEP

_WORK: Final = ("step", "tries", "compensation", "failed")
_LEAST_PERCENT: Final = 0.8
_WAIT_SHARE: Final = 0.2  # a shortened wait is this long, relative to the time of all work
_SHORTENED_FROM: Final = 5  # a wait is shortened only if it would be this many times longer
_RECT: Final = Markup('<rect class="{}" x="{:.1f}%" width="{:.1f}%" height="100%"/>')


@dataclass(frozen=True, slots=True)
class ChartRow:
    """A step, or the compensation of the step in the row above.

    Attributes:
        period: When it was in progress, if that is known.
        compensated_by: For a compensation, the job that runs it.
        is_parallel: Whether another step was in progress at the same time.
    """

    step: HandlerStep
    period: Period | None
    compensated_by: int | None = None
    is_parallel: bool = False

    @property
    def is_failing(self) -> bool:
        """Whether this is a compensation that has failed, and has not succeeded since."""
        step = self.step
        return self.compensated_by is not None and step.state != "done" and bool(step.failures or step.text)


class StepChart:
    """The rows for *steps*, with the compensations among *reversals*, which are the steps of the job *follow_up*."""

    def __init__(
        self, steps: Sequence[HandlerStep], follow_up: int | None, reversals: Sequence[HandlerStep], now: datetime
    ) -> None:
        self.rows = list(_with_compensations(_of_steps(steps, now), follow_up, reversals, now))
        self._places, self.shortened = _axis([row.period for row in self.rows if row.period])

    def bar(self, row: ChartRow) -> Markup:
        """The bar of *row*."""
        if row.period is None:
            return Markup()
        start, end = self._places[row.period.began], self._places[row.period.ended]
        width = max(end - start, _LEAST_PERCENT)
        rect = _RECT.format(f"in-{row.period.activity}", min(start, 100 - width), width)
        return Markup('<svg class="time" aria-hidden="true">{}</svg>').format(rect)

    def ruler(self) -> Markup:
        """The axis, with a mark for each stretch that is shortened."""
        marks = Markup().join(_RECT.format("shortened", start, end - start) for start, end in self.shortened)
        return Markup('<svg class="time ruler" aria-hidden="true">{}</svg>').format(marks)


def _of_steps(steps: Sequence[HandlerStep], now: datetime) -> list[ChartRow]:
    rows = [ChartRow(step, of_step(step, now)) for step in steps]
    timed = [row for row in rows if row.step.name.partition("#")[0] != TIMER_STEP]  # a timeout spans its block

    def overlap(one: Period | None, other: Period | None) -> bool:
        return one is not None and other is not None and one.began < other.ended and other.began < one.ended

    parallel = {id(row) for row in timed if any(overlap(row.period, step.period) for step in timed if step is not row)}
    return [replace(row, is_parallel=id(row) in parallel) for row in rows]


def _with_compensations(
    rows: list[ChartRow], follow_up: int | None, reversals: Sequence[HandlerStep], now: datetime
) -> Iterator[ChartRow]:
    unused = {reversal.name: reversal for reversal in reversals}
    for row in rows:
        yield row
        step, found = row.step, unused.get(f"undo {row.step.name}")
        began = None if found is None or step.follow_up not in (None, follow_up) else found.began_at
        if found is not None and began is not None and began >= (step.began_at or began):
            del unused[found.name]
            compensation = ChartRow(found, None, follow_up, row.is_parallel)
            period = of_step(found, now) or Period("step", began, began)
            activity = "failed" if compensation.is_failing else "compensation"
            yield replace(compensation, period=replace(period, activity=activity))
        elif (at := step.undone_at) is not None:  # by an earlier compensation job, or its steps are no longer kept
            known = HandlerStep(step.name, "step", "done", at, at, None, 0, "")
            yield ChartRow(known, Period("compensation", at, at), step.follow_up, row.is_parallel)


def _axis(periods: list[Period]) -> tuple[dict[datetime, float], list[tuple[float, float]]]:
    """The position of each time in *periods* in percent, and the stretches that are shortened."""
    times = sorted({at for period in periods for at in (period.began, period.ended)})
    work = [period for period in periods if period.activity in _WORK]
    stretches = [
        ((end - start).total_seconds(), any(period.began <= start and end <= period.ended for period in work))
        for start, end in pairwise(times)
    ]
    short = _WAIT_SHARE * sum(seconds for seconds, is_work in stretches if is_work)
    offsets, shortened = [0.0], []
    for seconds, is_work in stretches:
        is_shortened = not is_work and 0 < short * _SHORTENED_FROM < seconds
        offsets.append(offsets[-1] + (short if is_shortened else seconds))
        if is_shortened:
            shortened.append((offsets[-2], offsets[-1]))
    scale = 100 / (offsets[-1] or 1)
    places = {at: offset * scale for at, offset in zip(times, offsets, strict=False)}
    return places, [(start * scale, end * scale) for start, end in shortened]
