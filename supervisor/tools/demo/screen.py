"""Shows the stages while the demo runs, and the table of figures at the end.

On a terminal the stages are updated in place. Otherwise each stage prints one line when it ends.
"""

import time
from typing import Final, Self

from rich import box
from rich.console import Console, Group, RenderableType
from rich.live import Live
from rich.progress_bar import ProgressBar
from rich.spinner import Spinner
from rich.table import Table
from rich.text import Text

from supervisor.tools.demo.figures import DemoReport

TITLES: Final = (
    "start a supervisor: a parent process, 4 workers, batches of 10, lease 400 ms",
    "enqueue 500 jobs of four kinds in one batch",
    "run them: 10 fail once, 4 always fail, one takes 900 ms",
    "check the retries, the dead jobs and the slow job",
    "kill a worker that holds a batch; let another worker's lease expire",
    "stop the supervisor with SIGTERM while slow jobs run",
)
_REDRAW_EVERY_S: Final = 0.08


class Screen:
    """The live view of the stages. Stage 0 is the start of the service."""

    def __init__(self, console: Console) -> None:
        self._console = console
        self._current_stage = -1
        self._stage_started_at = 0.0
        self._durations_s: dict[int, float] = {}
        self._notes: dict[int, str] = {}
        self._bar: tuple[int, int] | None = None
        self._drawn_at = 0.0
        self._spinner = Spinner("dots", style="cyan")
        self._live = Live(console=console, auto_refresh=False, transient=False) if console.is_terminal else None

    def __enter__(self) -> Self:
        if self._live is not None:
            self._live.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.end()
        if self._live is not None:
            self._live.update(self._view(), refresh=True)
            self._live.stop()

    def begin(self, stage: int) -> None:
        """Show that *stage* begins and the previous one has ended."""
        self.end()
        self._current_stage = stage
        self._stage_started_at = time.monotonic()
        self._bar = None
        self.draw(force=True)

    def end(self) -> None:
        """Show that the current stage has ended."""
        if self._current_stage >= 0 and self._current_stage not in self._durations_s:
            self._durations_s[self._current_stage] = time.monotonic() - self._stage_started_at
            if self._live is None:
                self._console.print(self._line(self._current_stage))

    def note(self, text: str, done: int | None = None, total: int | None = None) -> None:
        """Show what is happening, with a progress bar if *done* and *total* are given."""
        self._notes[self._current_stage] = text
        self._bar = None if done is None or total is None else (done, total)
        self.draw()

    def draw(self, *, force: bool = False) -> None:
        """Redraw the view, but not more often than a person can follow."""
        if self._live is not None and (force or time.monotonic() - self._drawn_at > _REDRAW_EVERY_S):
            self._drawn_at = time.monotonic()
            self._live.update(self._view(), refresh=True)

    def _view(self) -> RenderableType:
        rows = Table.grid(padding=(0, 1))
        for stage in range(len(TITLES)):
            mark: RenderableType = Text("·", style="dim")
            if stage in self._durations_s:
                mark = Text("✓", style="green")
            elif stage == self._current_stage:
                mark = self._spinner
            rows.add_row(mark, self._line(stage))
        parts: list[RenderableType] = [rows]
        if self._bar is not None and self._current_stage not in self._durations_s:
            done, total = self._bar
            parts.append(ProgressBar(total=total, completed=done, width=60))
        return Group(*parts)

    def _line(self, stage: int) -> Text:
        number = f"{stage}. " if stage else "   "
        line = Text(number + TITLES[stage], style="" if stage <= self._current_stage else "dim")
        if stage in self._durations_s:
            line.append(f"  {self._durations_s[stage]:.1f} s", style="cyan")
        if note := self._notes.get(stage):
            line.append(f"  {note}", style="dim")
        return line


def show_report(console: Console, report: DemoReport) -> None:
    """Print the table of figures, and whether all are as expected."""
    table = Table(box=box.SIMPLE_HEAD, pad_edge=False)
    table.add_column("step", justify="right")
    table.add_column("figure", overflow="fold")
    table.add_column("expected", justify="right")
    table.add_column("measured", justify="right")
    table.add_column("")
    previous_stage = 0
    for figure in report.figures:
        table.add_row(
            "" if figure.stage == previous_stage else str(figure.stage),
            figure.label,
            figure.expected_text,
            Text(figure.measured_text, style="" if figure.ok else "bold red"),
            Text("✓", style="green") if figure.ok else Text("✗", style="bold red"),
        )
        previous_stage = figure.stage
    console.print(table)
    if report.failure is not None:
        console.print(Text(report.failure, style="bold red"))
    wrong_count = sum(not figure.ok for figure in report.figures)
    if report.ok:
        console.print(f"all {len(report.figures)} figures as expected, in {report.seconds:.1f} s", style="bold green")
    else:
        console.print(
            f"{wrong_count} of {len(report.figures)} figures not as expected, in {report.seconds:.1f} s",
            style="bold red",
        )
