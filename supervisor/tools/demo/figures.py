"""Figures: what was expected, what was measured, and whether the two match."""

from dataclasses import dataclass, field
from typing import Any


@dataclass(frozen=True, slots=True)
class Figure:
    """One line of the report. `expected` is a value, or a range {"min", "max"} in seconds."""

    stage: int
    key: str
    label: str
    expected: Any
    measured: Any
    ok: bool

    @property
    def expected_text(self) -> str:
        """The expected value as text."""
        if isinstance(self.expected, dict):
            return f"at least {_format_duration(self.expected['min'])}" if self.expected["min"] else ""
        return str(self.expected)

    @property
    def measured_text(self) -> str:
        """The measured value as text."""
        return _format_duration(self.measured) if isinstance(self.measured, float) else str(self.measured)


@dataclass(slots=True)
class DemoReport:
    """The figures that have been measured so far."""

    figures: list[Figure] = field(default_factory=list)
    seconds: float = 0.0
    failure: str | None = None
    """Why the demo stopped before it had measured all figures."""
    stalled: bool = False
    """Whether a lease was not renewed in time. Jobs then rightly run again, and the counts differ."""
    acted_late: bool = False
    """Whether the demo itself was too slow to send a signal while a slow job ran. Then the counts differ too."""
    lease_s: float = 0.0
    run: int = 1
    """The number of this run. The runs before it have stalled."""

    @property
    def ok(self) -> bool:
        """Whether all figures were measured and are as expected."""
        return self.failure is None and all(figure.ok for figure in self.figures)

    def expect_equal(self, stage: int, key: str, label: str, expected: Any, measured: Any) -> None:
        """Add a figure that must equal *expected*."""
        self.figures.append(Figure(stage, key, label, expected, measured, expected == measured))

    def expect_at_least(self, stage: int, key: str, label: str, minimum: int, measured: int) -> None:
        """Add a count that must not be below *minimum*."""
        self.figures.append(Figure(stage, key, label, f"{minimum} or more", measured, measured >= minimum))

    def add_duration(self, stage: int, key: str, label: str, measured: float | None, *, min_s: float = 0.0) -> None:
        """Add a time in seconds. It is wrong below *min_s*, but never for being long: the machine may be busy."""
        rounded_s = None if measured is None else round(measured, 4)
        is_ok = measured is not None and measured >= min_s
        self.figures.append(Figure(stage, key, label, {"min": min_s, "max": None}, rounded_s, is_ok))

    def document(self) -> dict[str, Any]:
        """The report as JSON data."""
        return {
            "ok": self.ok,
            "seconds": round(self.seconds, 2),
            "failure": self.failure,
            "stalled": self.stalled or self.acted_late,
            "run": self.run,
            "figures": [
                {
                    "step": figure.stage,
                    "key": figure.key,
                    "label": figure.label,
                    "expected": figure.expected,
                    "measured": figure.measured,
                    "ok": figure.ok,
                }
                for figure in self.figures
            ],
        }


def _format_duration(seconds: float) -> str:
    return f"{seconds * 1000:.0f} ms" if seconds < 1 else f"{seconds:.2f} s"
