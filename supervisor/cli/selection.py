"""Selects the jobs that a command acts on: by their ids, or by a filter made from its options.

Always true: an invalid name, key, state or length of time is refused before the command connects to the database. A
command that changes jobs takes either ids or a filter; it refuses both together, and neither.

Elsewhere: what a filter finds (db/queries/operator.py, db/queries/dashboard.py).
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Annotated

import typer

from supervisor.cli.options import FailureFilter, KindFilter, QueueFilter

if TYPE_CHECKING:
    from supervisor.db.queries.operator import Filter

_LONGEST_AGE_S = 100 * 366 * 86400.0


@dataclass(frozen=True, slots=True)
class JobSelection:
    """The jobs that a command changes. Each field is an option of the command."""

    ids: Annotated[list[int] | None, typer.Argument(metavar="[ID]...", help="The jobs.", show_default=False)] = None
    status: Annotated[list[str] | None, typer.Option("--status", "-s", show_default=False)] = None
    queue: QueueFilter = None
    kind: KindFilter = None
    older_than: Annotated[
        str | None,
        typer.Option(
            "--older-than",
            metavar="LENGTH",
            help="Only jobs enqueued longer ago than this: 90 (seconds), 10m, 6h, 2d.",
            show_default=False,
        ),
    ] = None
    key: Annotated[
        str | None,
        typer.Option(
            "--key", help="Only jobs with this unique, ordering, concurrency or rate key.", show_default=False
        ),
    ] = None

    failure: FailureFilter = None

    def filter(self, allowed: tuple[str, ...]) -> Filter | None:
        """The filter that these options describe, for jobs in the states *allowed*. None if ids are given instead."""
        from supervisor.cli.error_report import wrong_use
        from supervisor.model.payload import check_key

        asked = bool(self.status) or any(
            given is not None for given in (self.queue, self.kind, self.older_than, self.key, self.failure)
        )
        if asked == bool(self.ids):
            raise wrong_use(
                "[ID]...", "or a filter (--status, --queue, --kind, --older-than, --key) is needed, and not both"
            )
        if not asked:
            return None
        if self.key is not None:
            check_key("--key", self.key)
        older_s = None if self.older_than is None else read_length("--older-than", self.older_than, _LONGEST_AGE_S)
        found = chosen(self.status, allowed, self.queue, self.kind, self.failure)
        if self.failure is not None and self.status and "dead" not in found.statuses:
            raise wrong_use("--failure", "is for dead jobs, not for cancelled ones")
        return replace(found, older_s=older_s, key=self.key)


def choices(allowed: tuple[str, ...]) -> tuple[str, ...]:
    """The values of --status for jobs in the states *allowed*. `scheduled` means queued jobs that are due later."""
    return (*allowed, "scheduled") if "queued" in allowed else allowed


def chosen(
    words: list[str] | None, allowed: tuple[str, ...], queue: str | None, kind: str | None, failure: str | None = None
) -> Filter:
    """The filter that --status, --queue, --kind and --failure describe."""
    from supervisor.cli.error_report import wrong_use
    from supervisor.db.queries.failures import check_failure
    from supervisor.db.queries.operator import Filter
    from supervisor.model.payload import check_name

    known = choices(allowed)
    found = [word.strip().lower() for text in words or () for word in text.split(",")]
    for word in found:
        if word not in known:
            raise wrong_use("--status", f"must be one of {', '.join(known)}")
    if "scheduled" in found and len(set(found)) > 1:
        raise wrong_use("--status", "scheduled cannot be combined with other states")
    if queue is not None:
        check_name("--queue", queue)
    if kind is not None:
        check_name("--kind", kind)
    if failure is not None:
        check_failure("--failure", failure)
    scheduled = True if "scheduled" in found else None
    return Filter(("queued",) if scheduled else tuple(found) or allowed, queue, kind, scheduled, failure=failure)


def read_length(name: str, text: str, most_s: float) -> float:
    """The length of time *text* in seconds, as given to the option *name*."""
    from supervisor.cli.enqueue import read_option
    from supervisor.cli.error_report import wrong_use
    from supervisor.runtime.durations import seconds

    value: float = read_option(name, text, seconds)
    if value > most_s:
        raise wrong_use(name, f"is longer than {most_s:g} seconds")
    return value
