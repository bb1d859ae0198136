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

from supervisor.core.control.handler_steps import HandlerStep
from supervisor.core.control.time_spent import Period, step_period
from supervisor.core.db.schema.constants import TIMER_STEP

_WORK_ACTIVITIES: Final = ("step", "tries", "compensation", "failed")
_MIN_WIDTH_PERCENT: Final = 0.8
_WAIT_SHARE: Final = 0.2  # a shortened wait is this long, relative to the time of all work
_MIN_SHORTENING_FACTOR: Final = 5  # a wait is shortened only if it would be this many times longer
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
        is_pending = step.state != "done" and not step.waits_for_call
        return self.compensated_by is not None and is_pending and bool(step.failures or step.text)


class StepChart:
    """The rows for *steps*, with the compensations among *undo_steps*, which are the steps of the job *when_dead*."""

    def __init__(
        self, steps: Sequence[HandlerStep], when_dead: int | None, undo_steps: Sequence[HandlerStep], now: datetime
    ) -> None:
        self.rows = list(_with_compensations(_step_rows(steps, now), when_dead, undo_steps, now))
        self._positions, self.shortened = _axis([row.period for row in self.rows if row.period])

    def bar(self, row: ChartRow) -> Markup:
        """The bar of *row*."""
        if row.period is None:
            return Markup()
        start, end = self._positions[row.period.began], self._positions[row.period.ended]
        width = max(end - start, _MIN_WIDTH_PERCENT)
        rect = _RECT.format(f"in-{row.period.activity}", min(start, 100 - width), width)
        return Markup('<svg class="time" aria-hidden="true">{}</svg>').format(rect)

    def ruler(self) -> Markup:
        """The axis, with a mark for each stretch that is shortened."""
        marks = Markup().join(_RECT.format("shortened", start, end - start) for start, end in self.shortened)
        return Markup('<svg class="time ruler" aria-hidden="true">{}</svg>').format(marks)


def _step_rows(steps: Sequence[HandlerStep], now: datetime) -> list[ChartRow]:
    rows = [ChartRow(step, step_period(step, now)) for step in steps]
    timed = [row for row in rows if row.step.name.partition("#")[0] != TIMER_STEP]  # a timeout spans its block

    def overlap(first: Period | None, second: Period | None) -> bool:
        return first is not None and second is not None and first.began < second.ended and second.began < first.ended

    parallel = {id(row) for row in timed if any(overlap(row.period, step.period) for step in timed if step is not row)}
    return [replace(row, is_parallel=id(row) in parallel) for row in rows]


def _with_compensations(
    rows: list[ChartRow], when_dead: int | None, undo_steps: Sequence[HandlerStep], now: datetime
) -> Iterator[ChartRow]:
    unused = {undo.name: undo for undo in undo_steps}
    for row in rows:
        yield row
        step = row.step
        undo_step = unused.get(f"undo {row.step.name}")
        began = None if undo_step is None or step.follow_up not in (None, when_dead) else undo_step.began_at
        if undo_step is not None and began is not None and began >= (step.began_at or began):
            del unused[undo_step.name]
            compensation = ChartRow(undo_step, None, when_dead, row.is_parallel)
            period = step_period(undo_step, now) or Period("step", began, began)
            activity = "failed" if compensation.is_failing else "compensation"
            yield replace(compensation, period=replace(period, activity=activity))
        elif (at := step.undone_at) is not None:  # by an earlier compensation job, or its steps are no longer kept
            placeholder = HandlerStep(step.name, "step", "done", at, at, None, 0, "")
            yield ChartRow(placeholder, Period("compensation", at, at), step.follow_up, row.is_parallel)


def _axis(periods: list[Period]) -> tuple[dict[datetime, float], list[tuple[float, float]]]:
    """The position of each time in *periods* in percent, and the stretches that are shortened."""
    times = sorted({at for period in periods for at in (period.began, period.ended)})
    work = [period for period in periods if period.activity in _WORK_ACTIVITIES]
    stretches = [
        ((end - start).total_seconds(), any(period.began <= start and end <= period.ended for period in work))
        for start, end in pairwise(times)
    ]
    shortened_s = _WAIT_SHARE * sum(seconds for seconds, is_work in stretches if is_work)
    offsets, shortened = [0.0], []
    for seconds, is_work in stretches:
        is_shortened = not is_work and 0 < shortened_s * _MIN_SHORTENING_FACTOR < seconds
        offsets.append(offsets[-1] + (shortened_s if is_shortened else seconds))
        if is_shortened:
            shortened.append((offsets[-2], offsets[-1]))
    scale = 100 / (offsets[-1] or 1)
    positions = {at: offset * scale for at, offset in zip(times, offsets, strict=False)}
    return positions, [(start * scale, end * scale) for start, end in shortened]
