"""The statements that find jobs by a filter.

Always true: each statement limits the rows that it reads, not only those that it returns. None counts all rows or skips
rows by an offset.

Elsewhere: what matches (functions/079_filter.sql); the callers (control/paging.py, control/filter_choices.py).
"""

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, fields
from datetime import datetime
from typing import Any, Final, NamedTuple

from supervisor.core.adapters.operation import Operation
from supervisor.core.db.arrays import numbers
from supervisor.core.db.sending import ask, parse_timestamp

_FRONT_ROWS: Final = 20_000
_STATS_ROWS: Final = 50_000


@dataclass(frozen=True, slots=True)
class JobRow:
    """A line of a list of jobs."""

    id: int
    status: str
    queue: str
    kind: str
    priority: int
    attempts: int
    max_attempts: int
    crashes: int
    run_at: datetime
    created_at: datetime
    started_at: datetime | None
    finished_at: datetime | None
    reason: str | None
    last_error: str | None
    waits_for: str | None = None
    """What a queued job waits for: a gate, a dependency, or the kind of a step. None: it may run when it is due."""
    fair_key: str | None = None
    tags: list[str] = field(default_factory=list)
    waiting: bool = False
    """Whether it is queued and waits: in a step, at a gate, or for a dependency."""
    waiting_steps: list[str] = field(default_factory=list)
    """The names of the first three steps, signals or topics at which a workflow waits."""


class ScanResult(NamedTuple):
    """The result of one `find`, in scan order.

    Attributes:
        last_scanned_id: The last id that was covered, from which to continue. None if the scan is complete.
        rows_read: How many rows were read.
    """

    ids: list[int]
    last_scanned_id: int | None
    rows_read: int
    rows: list[JobRow]


def find(
    schema: str,
    conditions: Mapping[str, object],
    *,
    after: int | None,
    upto: int | None,
    window: int,
    limit: int | None = None,
    only_ids: Sequence[int] | None = None,
    whole: bool = False,
) -> Operation[ScanResult]:
    """Scan the next *window* jobs of each table, and return the first *limit* that match.

    Args:
        after: Scan the ids above this one in ascending order. None: scan in descending order.
        upto: The highest id to read.
        only_ids: Read only these ids. They must be in scan order, and at most *window*.
        whole: Return the rows too.
    """
    [(ids, edge, rows_read, rows)] = yield from ask(
        schema,
        "find_jobs",
        filter=json.dumps(conditions, ensure_ascii=False),
        after=after,
        upto=upto,
        among=None if only_ids is None else numbers(only_ids),
        window=window,
        most=limit,
        whole=whole,
    )
    return ScanResult(list(ids), edge, rows_read, [_row(row) for row in json.loads(rows or "[]")])


def _row(values: dict[str, Any]) -> JobRow:
    values |= {name: parse_timestamp(value) for name, value in values.items() if name.endswith("_at")}
    values["tags"] = values["tags"] or []
    return JobRow(**{field.name: values[field.name] for field in fields(JobRow)})


def last_id(schema: str) -> Operation[tuple[int, int]]:
    """The highest job id at this moment, and this moment in seconds since 1970."""
    [row] = yield from ask(schema, "last_id")
    return row[0], row[1]


def claimed_ids(schema: str, queue: object) -> Operation[tuple[list[int], int]]:
    """The ids of jobs that may be claimed now, at least those of *queue*, and how many rows were read for them."""
    [row] = yield from ask(schema, "claimed_ids", queue=queue, rows=_FRONT_ROWS)
    return list(row[0]), row[1]


def names_in_use(schema: str, *, limit: int, period_s: int, other: str) -> Operation[tuple[list[str], list[str]]]:
    """The first *limit* kinds and queues that have jobs, handlers or statistics of *period_s*, except for *other*."""
    [row] = yield from ask(schema, "names_in_use", most=limit, period_s=period_s, stats=_STATS_ROWS, other=other)
    return list(row[0]), list(row[1])
