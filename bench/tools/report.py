"""The interface of a bench, and the report that it returns.

Elsewhere: drawing charts (chart.py); the page with all reports (suite.py).
"""

import argparse
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import asdict, dataclass
from statistics import median
from typing import Any, Literal, Protocol, Self

from bench.tools.stats import Summary, readable

Say = Callable[[str], None]


@dataclass(frozen=True, slots=True)
class Table:
    """A table of figures. The cells are texts."""

    title: str
    columns: Sequence[str]
    rows: Sequence[Sequence[str]]

    def markdown(self) -> str:
        """The table in Markdown. Its columns are padded, so that it is also readable as plain text."""
        lines = [list(self.columns), *map(list, self.rows)]
        widths = [max(3, *(len(line[at]) for line in lines)) for at in range(len(self.columns))]

        def written(cells: Sequence[str]) -> str:
            padded = (
                cell.ljust(width) if at == 0 else cell.rjust(width)
                for at, (cell, width) in enumerate(zip(cells, widths, strict=True))
            )
            return "| " + " | ".join(padded) + " |"

        rule = [("-" * width if at == 0 else "-" * (width - 1) + ":") for at, width in enumerate(widths)]
        return "\n".join([written(lines[0]), "| " + " | ".join(rule) + " |", *map(written, lines[1:])])


@dataclass(frozen=True, slots=True)
class Chart:
    """The data of a chart.

    Attributes:
        unit: The unit of the values.
        kind: ``bars`` draws one bar for the only value of each series. ``lines`` draws the values of each series over
            *x*, evenly spaced.
        x: The labels of the values, for lines only.
        spread: The lowest and the highest value of each series, for bars only.
    """

    title: str
    unit: str
    kind: Literal["bars", "lines"]
    series: dict[str, Sequence[float]]
    x: Sequence[str] = ()
    x_title: str = ""
    spread: dict[str, tuple[float, float]] | None = None


@dataclass(frozen=True, slots=True)
class Shown:
    """A target and the measured value.

    Attributes:
        key: Its name in the JSON output.
        figure: What is measured.
        wanted: The target as text, with its number.
        measured: The measured value as text, with its number.
        reached: Whether the target was reached.
    """

    key: str
    figure: str
    wanted: str
    measured: str
    reached: bool

    @classmethod
    def at_least(cls, key: str, figure: str, factor: float, of: str, ratio: Summary) -> Self:
        """The target that *ratio* is at least *factor*; *of* names what is compared with."""
        measured = f"{ratio.median:.2f} x ({ratio.low:.2f}-{ratio.high:.2f})"
        return cls(key, figure, f">= {factor:g} x {of}", measured, ratio.median >= factor)


@dataclass(frozen=True, slots=True)
class Comparison:
    """A row of the overview: pg-supervisor against the fastest alternative that was measured in the same run.

    Attributes:
        ours, theirs: The two results as text, with their unit.
        speed: How many times as fast pg-supervisor is, by round.
        is_equal_work: Both sides keep finished jobs or both drop them, and both commit the same writes. Otherwise
            pg-supervisor does more. The constructors take the names of the queues for which it holds, as *equal_to*.
    """

    what: str
    ours: str
    other: str
    theirs: str
    speed: Summary
    is_equal_work: bool

    @classmethod
    def of_rates(
        cls, what: str, ours: Sequence[float], others: Mapping[str, Sequence[float]], equal_to: Collection[str] = ()
    ) -> Self:
        """Compare rates per second. Each sequence has one value per round."""
        best = max(others, key=lambda name: median(others[name]))
        speed = Summary.of([own / other for own, other in zip(ours, others[best], strict=True)])
        return cls(
            what, f"{readable(median(ours))}/s", best, f"{readable(median(others[best]))}/s", speed, best in equal_to
        )

    @classmethod
    def of_times(
        cls, what: str, ours: Sequence[float], others: Mapping[str, Sequence[float]], equal_to: Collection[str] = ()
    ) -> Self:
        """Compare times in milliseconds. Each sequence has one value per round."""
        best = min(others, key=lambda name: median(others[name]))
        speed = Summary.of([other / max(own, 1e-3) for own, other in zip(ours, others[best], strict=True)])
        return cls(what, f"{median(ours):.2f} ms", best, f"{median(others[best]):.2f} ms", speed, best in equal_to)


@dataclass(frozen=True, slots=True)
class Report:
    """The result of a bench.

    Attributes:
        line: The result in one line. The page shows it if there are no comparisons.
        figures: All measured values, as JSON data.
        tables, chart: The same values for readers.
        shown: The targets of this bench.
        comparisons: Its rows in the overview, which opens the page and is summarised in the README.
    """

    line: str
    figures: dict[str, Any]
    tables: Sequence[Table] = ()
    chart: Chart | None = None
    shown: Sequence[Shown] = ()
    comparisons: Sequence[Comparison] = ()


def targets(report: Report) -> str:
    """The table of its targets, with an empty line after it. The text is empty if it has none."""
    rows = [(one.figure, one.wanted, one.measured, "yes" if one.reached else "NO") for one in report.shown]
    return Table("", ("target", "wanted", "measured", "reached"), rows).markdown() + "\n\n" if rows else ""


def as_dict(name: str, report: Report) -> dict[str, Any]:
    """All measured values and the targets, as JSON data."""
    return {"bench": name, **report.figures, "shown": [asdict(one) for one in report.shown]}


class Bench(Protocol):
    """A module with one benchmark."""

    HELP: str

    def arguments(self, parser: argparse.ArgumentParser, /) -> None:
        """Add its options."""

    def run(self, options: argparse.Namespace, say: Say, /) -> Report:
        """Run the benchmark. *say* prints its progress line by line."""
