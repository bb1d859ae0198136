"""`supervisor jobs retry`, `cancel`, `reschedule` and `release-order`: what each does to a batch, and what it prints.

Always true: a command counts what the database answers for each batch. So it reports what was done, not what was asked
for.

Elsewhere: shared options and exit codes (bulk_command.py); how a command is applied to many jobs (matching_jobs.py);
the statements (db/queries/job_commands.py).
"""

from __future__ import annotations

from collections import Counter
from datetime import datetime
from typing import TYPE_CHECKING, Annotated, Any

import typer

from supervisor.cli import trial
from supervisor.cli.error_report import wrong_use
from supervisor.cli.matching_jobs import Answered, JobCommand
from supervisor.cli.selection import read_length
from supervisor.cli.trial import MOST_REHEARSED, read_share
from supervisor.runtime.formatting import ago, count, length

if TYPE_CHECKING:
    from rich.console import Console

    from supervisor.adapters.operation import Operation
    from supervisor.db.queries.job_commands import Moved
    from supervisor.db.queries.operator import Filter
    from supervisor.settings import Settings

_GRACE_S = 5.0
_LONGEST_GRACE_S = 86400.0
_LONGEST_DELAY_S = 10 * 366 * 86400.0
_MOST_LISTED = 20
_AFTER_WAIT = {
    None: "",
    "sleep": ": its sleep ends then",
    "signal": ", but still waits for its signal",
    "jobs": ", but still waits for its jobs",
    "need": ", but still waits while its need is closed",
}


class RetryCommand(JobCommand):
    """Put dead or cancelled jobs back into their queues, with their counts reset.

    A job with steps goes on after the steps that it has finished.
    """

    word = "retry"
    statuses = ("dead", "cancelled")
    unfit = "neither dead nor cancelled"
    why_left = "a queued or running job holds their unique key; cancel that one first"

    def __init__(
        self,
        from_: Annotated[
            str | None,
            typer.Option("--from", metavar="STEP", help="Begin again at this step; earlier ones keep their values."),
        ] = None,
        from_start: Annotated[
            bool, typer.Option("--from-start", help="Begin again at the start, and repeat all steps.")
        ] = False,
        rehearse: Annotated[
            int | None,
            typer.Option(
                min=1,
                max=MOST_REHEARSED,
                metavar="COUNT",
                help="Run this many of the jobs, undo all that they write, and print how they would end.",
            ),
        ] = None,
        canary: Annotated[
            str | None,
            typer.Option(
                metavar="SHARE", help="Retry this share first, such as 1%, then larger ones while they succeed."
            ),
        ] = None,
    ) -> None:
        from supervisor.db.queries.job_commands import Start

        super().__init__()
        if from_ is not None and from_start:
            raise wrong_use("--from", "and --from-start: give one of the two")
        if sum((rehearse is not None, canary is not None, from_ is not None or from_start)) > 1:
            raise wrong_use("--rehearse", ", --canary and --from: give one of them")
        self._rehearse = rehearse
        self._canary = None if canary is None else read_share(canary)
        self._start = Start(from_) if from_ is not None or from_start else None
        self._retried = 0

    def instead(self, settings: Settings, ids: list[int] | None, wanted: Filter | None, *, as_json: bool) -> bool:
        """Rehearse the retry, or retry a few jobs at first."""
        if self._rehearse is not None:
            trial.rehearse(settings, ids, wanted, self._rehearse, as_json=as_json)
        elif self._canary is not None:
            trial.canary(settings, ids, wanted, self._canary, as_json=as_json)
        return self._rehearse is not None or self._canary is not None

    def operation(self, schema: str, batch: list[int]) -> Operation[Answered]:
        from supervisor.db.queries import job_commands

        back, taken = yield from job_commands.retry(schema, batch, self._start)
        self._retried += len(back)
        self.left += taken
        return Answered(back, taken)

    def document(self) -> dict[str, Any]:
        return {"retried": self._retried, "unique_key_taken": self.left}

    def tell(self, out: Console) -> None:
        out.print(f"{count(self._retried)} put back", style="green" if self._retried else "yellow")


class CancelCommand(JobCommand):
    """Take queued jobs out of their queues, and ask the handlers of running jobs to stop."""

    word = "cancel"
    statuses = ("queued", "running")
    unfit = "neither queued nor running"

    def __init__(
        self,
        force: Annotated[
            bool, typer.Option("--force", help="Kill the workers of running jobs that do not stop within --grace.")
        ] = False,
        grace: Annotated[
            str | None,
            typer.Option(metavar="LENGTH", help="With --force: how long a handler may take to stop (default: 5s)."),
        ] = None,
    ) -> None:
        super().__init__()
        if grace is not None and not force:
            raise wrong_use("--grace", "needs --force: without it no worker is killed")
        patience_s = _GRACE_S if grace is None else read_length("--grace", grace, _LONGEST_GRACE_S)
        self._kill_s = patience_s if force else None
        self._became: Counter[str] = Counter()

    def operation(self, schema: str, batch: list[int]) -> Operation[Answered]:
        from supervisor.db.queries import job_commands

        done = yield from job_commands.cancel(schema, batch, kill_s=self._kill_s)
        self._became.update(done.values())
        return Answered(done)

    def document(self) -> dict[str, Any]:
        return {"cancelled": self._became["cancelled"], "asked": self._became["asked"]}

    def tell(self, out: Console) -> None:
        cancelled, asked = self._became["cancelled"], self._became["asked"]
        stopping = f", {count(asked)} running and asked to stop" if asked else ""
        if asked and self._kill_s is not None:
            stopping += f" within {length(self._kill_s)}"
        out.print(f"{count(cancelled)} cancelled{stopping}", style="green" if cancelled + asked else "yellow")


class RescheduleCommand(JobCommand):
    """Change when queued jobs are due: now, or as --in or --at says. A sleep ends then. Running jobs are left alone."""

    word = "reschedule"
    statuses = ("queued",)
    unfit = "not queued"

    def __init__(
        self,
        in_: Annotated[
            str | None, typer.Option("--in", metavar="LENGTH", help="Time from now: 90, 10s, 5m, 1h30m, 2d.")
        ] = None,
        at: Annotated[
            str | None, typer.Option(metavar="TIME", help="A point in time: 2030-01-31T09:00:00+01:00.")
        ] = None,
    ) -> None:
        from supervisor.cli.enqueue import point, read_option
        from supervisor.runtime.durations import seconds

        super().__init__()
        if in_ is not None and at is not None:
            raise wrong_use("--in", "and --at: give one of the two")
        self._delay_s: float | None = None if in_ is None else read_option("--in", in_, seconds)
        if self._delay_s is not None and self._delay_s > _LONGEST_DELAY_S:
            raise wrong_use("--in", "is above ten years")
        self._at: datetime | None = None if at is None else read_option("--at", at, point)
        self._moved: dict[int, Moved] = {}

    def operation(self, schema: str, batch: list[int]) -> Operation[Answered]:
        from supervisor.db.queries import job_commands

        done = yield from job_commands.reschedule(schema, batch, at=self._at, delay_s=self._delay_s)
        self._moved.update(done)
        return Answered(done)

    def document(self) -> dict[str, Any]:
        return {"rescheduled": [{"id": job_id, **moved._asdict()} for job_id, moved in self._moved.items()]}

    def tell(self, out: Console) -> None:
        if 0 < len(self._moved) <= _MOST_LISTED:
            for job_id, moved in self._moved.items():
                out.print(f"job {job_id} is due {ago(moved.run_at)}{_AFTER_WAIT[moved.waited_for]}", style="green")
            return
        every = list(self._moved.values())
        due = f", due {ago(every[0].run_at)}" if every else ""
        out.print(f"{count(len(every))} given another time{due}", style="green")
        if asleep := sum(moved.waited_for == "sleep" for moved in every):
            out.print(f"{count(asleep)} of them sleep, and wake up then")
        if waiting := sum(moved.waits_on for moved in every):
            out.print(f"{count(waiting)} of them go on only if their signal, their jobs or their need is there by then")


class ReleaseOrderCommand(JobCommand):
    """Free the ordering keys that dead jobs hold (on_dead="hold"), so that the next jobs can run."""

    word = "release the keys of"
    statuses = ("dead",)
    unfit = "held no ordering key, or not dead"

    def __init__(self) -> None:
        super().__init__()
        self._released = 0

    def operation(self, schema: str, batch: list[int]) -> Operation[Answered]:
        from supervisor.db.queries import job_commands

        done = yield from job_commands.release_order(schema, batch)
        self._released += len(done)
        return Answered(done)

    def document(self) -> dict[str, Any]:
        return {"released": self._released}

    def tell(self, out: Console) -> None:
        summary = f"{count(self._released)} no longer hold their ordering keys"
        out.print(summary, style="green" if self._released else "yellow")
