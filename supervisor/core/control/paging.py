"""Keyset pagination over the jobs that match a filter. A statement's cost does not depend on the number of jobs.

    page         a page of a list, in either direction; latest_ids has only the ids
    running      the jobs that are claimed now
    next_batch   the next jobs for a command, and the BatchCursor to resume from; batches and count loop over it

A filter with few matches could scan the whole table. So each statement reads a bounded range of ids, and returns how
far it got. Any process can resume from there.

Always true: a command never reaches jobs that were enqueued after its first BatchCursor was made.

Elsewhere: the filter (selection.py); the statements (core/db/queries/finding.py).
"""

import time
from bisect import bisect_right
from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

from supervisor.core.adapters.operation import Operation
from supervisor.core.db.queries import finding
from supervisor.core.db.queries.finding import JobRow
lazy from supervisor.core.control.selection import Selection

BATCH: Final = 1_000
"""The most jobs that one statement of a command changes."""
_FIRST_WINDOW: Final = 1_000
_MAX_WINDOW: Final = 16_000
_MAX_SLOW_WINDOW: Final = 4_000
_WINDOW_GROWTH: Final = 4


def _max_window(selection: Selection) -> int:
    """The most rows of a table that one statement may read."""
    return _MAX_SLOW_WINDOW if selection.has_slow_condition else _MAX_WINDOW


@dataclass(frozen=True, slots=True)
class JobPage:
    """A page of jobs, latest first.

    Attributes:
        older: The next page has the ids below this one. None: there is no next page.
        newer: The previous page has the ids above this one. None: there is no previous page.
        looked: How many jobs were read for this page.
        stopped: Whether the time was up before the page was full.
    """

    rows: list[JobRow]
    older: int | None
    newer: int | None
    looked: int
    stopped: bool

    @property
    def is_complete(self) -> bool:
        """Whether the page has all jobs that match."""
        return self.older is None and self.newer is None and not self.stopped


def page(
    schema: str,
    selection: Selection,
    *,
    before: int | None = None,
    after: int | None = None,
    limit: int,
    budget_s: float | None = None,
) -> Operation[JobPage]:
    """List the jobs with ids just below *before* (None: the latest jobs), or those just above *after*.

    Args:
        limit: How many jobs fit on the page.
        budget_s: After this time no further statement is sent. None: read until the page is full or all is read.
    """
    if after is not None:
        rows, edge, rows_read = yield from _fill_page(schema, selection, after, limit, budget_s, ascending=True)
        if edge is not None or len(rows) == limit:
            return JobPage(rows[::-1], rows[0].id if rows else after + 1, edge, rows_read, len(rows) < limit)
        before = None  # no newer jobs, so this is the first page: reread it from the top to fill it
    rows, edge, rows_read = yield from _fill_page(schema, selection, before, limit, budget_s, ascending=False)
    newer = None
    if before is not None:
        newer = rows[0].id if rows else before - 1
    return JobPage(rows, edge, newer, rows_read, edge is not None and len(rows) < limit)


def _fill_page(
    schema: str, selection: Selection, edge: int | None, limit: int, budget_s: float | None, *, ascending: bool
) -> Operation[tuple[list[JobRow], int | None, int]]:
    """Read from *edge* on until the page is full. Return its rows, the new edge, and how many jobs were read."""
    started_at = time.monotonic()
    window = _FIRST_WINDOW if selection.is_selective else limit + 1
    rows: list[JobRow] = []
    rows_read = 0
    while True:
        after, upto = (edge, None) if ascending or edge is None else (None, edge - 1)
        scan = yield from finding.find(
            schema, selection.document(), after=after, upto=upto, window=window, limit=limit + 1 - len(rows), whole=True
        )
        rows = rows + scan.rows
        edge = scan.last_scanned_id
        rows_read += scan.rows_read
        if len(rows) > limit:
            return rows[:limit], rows[limit - 1].id, rows_read
        if edge is None or (budget_s is not None and time.monotonic() - started_at >= budget_s):
            return rows, edge, rows_read
        window = min(_max_window(selection), max(_FIRST_WINDOW, window * _WINDOW_GROWTH))


def latest_ids(schema: str, selection: Selection, limit: int) -> Operation[list[int]]:
    """The ids of the *limit* latest jobs that match."""
    ids: list[int] = []
    upto = None
    while True:
        scan = yield from finding.find(
            schema, selection.document(), after=None, upto=upto, window=_max_window(selection), limit=limit - len(ids)
        )
        ids += scan.ids
        if scan.last_scanned_id is None or len(ids) == limit:
            return ids
        upto = scan.last_scanned_id - 1


def window_start_id(schema: str, selection: Selection, upto: int, window: int) -> Operation[int]:
    """The lowest id of a range up to *upto* in which no table of *selection* has more than *window* jobs, or 0."""
    scan = yield from finding.find(schema, selection.document(), after=None, upto=upto, window=window)
    return scan.last_scanned_id or 0


def running(schema: str, selection: Selection, *, limit: int) -> Operation[JobPage]:
    """List the jobs of *selection* that are claimed now, the latest start first. `stopped` means that there are more.

    A job is missed if its worker has not yet reported it and many other jobs stand before it in its lane.
    """
    ids, rows_read = yield from finding.claimed_ids(schema, selection.conditions.get("queue"))
    scan = yield from finding.find(
        schema, selection.document(), after=None, upto=None, only_ids=ids, window=len(ids) + 1, whole=True
    )
    rows = sorted(scan.rows, key=lambda row: (row.started_at or row.created_at, row.id), reverse=True)
    return JobPage(rows[:limit], None, None, rows_read, len(rows) > limit)


class BatchCursor(NamedTuple):
    """A cursor for a command that processes all matching jobs.

    Attributes:
        upto: The highest id when the command began.
        at: When the operator was asked to confirm, in epoch seconds. Jobs that reached the selected statuses later
            do not match, so a batch whose reply was lost can be sent again. None disables this check.
        round: 1 once the queued jobs are done, and the other statuses are being processed.
        after: The last id that was processed in this round.
    """

    upto: int
    at: int | None = None
    round: int = 0
    after: int = 0


def initial_cursor(schema: str, *, timed: bool = False) -> Operation[BatchCursor]:
    """Return the initial cursor for a command that begins now. It has an `at` only if *timed* is set."""
    upto, now = yield from finding.last_id(schema)
    return BatchCursor(upto, now if timed else None)


def next_batch(
    schema: str, selection: Selection, place: BatchCursor, *, window: int | None = None, limit: int | None = BATCH
) -> Operation[tuple[list[int], BatchCursor | None]]:
    """Return the next matching ids (possibly none) and the cursor after them, which is None at the end.

    One call reads up to *window* rows of each table, and returns up to *limit* ids.
    """
    # Take the queued jobs first. Otherwise each running job that stops would make room for one of them to start. The
    # second round also finds jobs that have gone back to the queue meanwhile.
    queued_first = place.round == 0 and {"queued", "running"} == set(selection.statuses)
    document = (replace(selection, statuses=("queued",)) if queued_first else selection).document(place.at)
    window = window or _max_window(selection)
    only_ids = selection.only_ids
    if only_ids is not None:
        window = BATCH
        start = bisect_right(only_ids, place.after)
        only_ids = tuple(job_id for job_id in only_ids[start : start + window] if job_id <= place.upto)
    scan = yield from finding.find(
        schema, document, after=place.after, upto=place.upto, only_ids=only_ids, window=window, limit=limit
    )
    if scan.last_scanned_id is not None and scan.last_scanned_id < place.upto:
        return scan.ids, place._replace(after=scan.last_scanned_id)
    return scan.ids, place._replace(round=1, after=0) if queued_first else None


def split_ids(ids: list[int]) -> list[list[int]]:
    """Divide *ids* into batches for one statement each."""
    return [ids[offset : offset + BATCH] for offset in range(0, len(ids), BATCH)]


def batches(
    schema: str,
    jobs: Selection | list[int],
    process_batch: Callable[[list[int]], Operation[None]],
    start: BatchCursor | None = None,
) -> Operation[None]:
    """Call *process_batch* for each batch of *jobs*: ids, or all jobs that match from the place *start* on."""
    if isinstance(jobs, list):
        for batch in split_ids(jobs):
            yield from process_batch(batch)
        return
    place: BatchCursor | None = start or (yield from initial_cursor(schema))
    while place is not None:
        ids, place = yield from next_batch(schema, jobs, place)
        if ids:
            yield from process_batch(ids)


class MatchCount(NamedTuple):
    """How many jobs match, the first ids of them, and whether counting stopped early."""

    total: int
    ids: list[int]
    more: bool


def count(
    schema: str,
    selection: Selection,
    start: BatchCursor | None = None,
    *,
    max_count: int | None = None,
    budget_s: float | None = None,
    kept: int | None = 0,
) -> Operation[MatchCount]:
    """Count the jobs that match. Stop above *max_count*, or after *budget_s*. Keep *kept* ids; None: all."""
    started_at = time.monotonic()
    total, kept_ids = 0, list[int]()
    place: BatchCursor | None = (start or (yield from initial_cursor(schema)))._replace(round=1)
    while place is not None:
        ids, place = yield from next_batch(schema, selection, place, limit=None)
        total += len(ids)
        kept_ids += ids if kept is None else ids[: kept - len(kept_ids)]
        if max_count is not None and total > max_count:
            return MatchCount(max_count, kept_ids, True)
        if budget_s is not None and time.monotonic() - started_at >= budget_s:
            break
    return MatchCount(total, kept_ids, place is not None)


def count_statuses(
    schema: str, selection: Selection, statuses: Iterable[str], *, max_count: int, budget_s: float
) -> Operation[tuple[dict[str, MatchCount], int]]:
    """Count the jobs that *selection* would list with each of *statuses*. Also return how many jobs were read.

    The statuses take turns, newest jobs first, so that a large one leaves time for the others. Each gets one turn
    however long that takes. A count stops above *max_count*, or after *budget_s*.
    """
    deadline = time.monotonic() + budget_s
    counts: dict[str, MatchCount] = {}
    turns = deque[tuple[str, int | None, int]]((status, None, _FIRST_WINDOW) for status in statuses)
    rows_read = 0
    while turns and (turns[0][0] not in counts or time.monotonic() < deadline):
        status, upto, window = turns.popleft()
        only_ids = None
        if status == "running":
            only_ids, _ = yield from finding.claimed_ids(schema, selection.conditions.get("queue"))
            window = len(only_ids) + 1
        document = replace(selection, statuses=(status,)).document()
        scan = yield from finding.find(schema, document, after=None, upto=upto, only_ids=only_ids, window=window)
        rows_read += scan.rows_read
        total = len(scan.ids) + (counts[status].total if status in counts else 0)
        counts[status] = MatchCount(min(total, max_count), [], total > max_count or scan.last_scanned_id is not None)
        if scan.last_scanned_id is not None and total <= max_count:
            turns.append((status, scan.last_scanned_id - 1, min(_max_window(selection), window * _WINDOW_GROWTH)))
    return counts, rows_read
