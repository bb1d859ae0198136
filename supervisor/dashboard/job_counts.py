"""The numbers beside the statuses of the job list, as texts.

Always true: a count that stopped early ends in "+", or is "?" if it had found nothing by then.
"""

from collections.abc import Collection, Mapping, Sequence
from functools import partial
from typing import Final

from supervisor.core.control import paging
from supervisor.core.control.selection import QUEUED_SORTS, Selection
from supervisor.core.db.queries import status as status_sql
from supervisor.core.db.queries.backlog import BacklogSize
from supervisor.core.db.queries.depths import MAX_COUNTED
from supervisor.core.db.queries.operator import StatementRefused
from supervisor.core.runtime.formatting import count
from supervisor.dashboard import backlog
from supervisor.dashboard.pages.queues import read_queue_overview
from supervisor.dashboard.shared_answers import SharedAnswers
from supervisor.errors import DatabaseUnavailable

UNKNOWN: Final = "?"
_COUNTS_TTL_S: Final = 1.0
_ENDED_TTL_S: Final = 10.0
_COSTLY_TTL_S: Final = 15.0
_COSTLY_ROWS: Final = 5_000
_WAIT_S: Final = 1.0  # if a day of the history is locked, the list does not wait for its count


def counts_are_zero(counts: Mapping[str, str], statuses: Collection[str]) -> bool:
    """Whether *counts* say that no job has one of *statuses*."""
    parts = (QUEUED_SORTS if status == "queued" else (status,) for status in statuses)
    return all(counts.get(status) == "0" for part in parts for status in part)


async def count_matches(
    answers: SharedAnswers, selection: Selection, statuses: Sequence[str], page: paging.JobPage, budget_s: float
) -> dict[str, str]:
    """The number of jobs with each of *statuses* that meet the conditions of *selection*, whose page is *page*."""
    counts: dict[str, paging.MatchCount] = {}
    # The history is counted separately, so that the other counts are there even if it is slow or locked.
    for group in (
        [status for status in statuses if status != "done"],
        [status for status in statuses if status == "done"],
    ):
        counts |= await _count_statuses(answers, selection, group, budget_s / 2)
    return {status: _format_count(status, counted, selection, page) for status, counted in counts.items()}


async def may_match(answers: SharedAnswers, selection: Selection) -> bool:
    """False if one short search per status is enough to tell that no job matches *selection*."""
    counts = await _count_statuses(answers, selection, list(selection.statuses), budget_s=0)
    return any(count.total or count.more for count in counts.values())


async def _count_statuses(
    answers: SharedAnswers, selection: Selection, statuses: list[str], budget_s: float
) -> dict[str, paging.MatchCount]:
    name = f"matches {statuses} {selection.conditions}"
    counting = partial(
        paging.count_statuses, selection=selection, statuses=statuses, max_count=MAX_COUNTED, budget_s=budget_s
    )
    try:
        answer = await answers.read_cached_if_ready(name, _COSTLY_TTL_S, partial(answers.read, counting), _WAIT_S)
    except DatabaseUnavailable, StatementRefused:  # the list has been read, and shows these counts as unknown
        answer = None
    if answer is None:
        return dict.fromkeys(statuses, paging.MatchCount(0, [], more=True))
    counts, rows_read = answer
    if rows_read < _COSTLY_ROWS:
        answers.invalidate(name)  # a small database shows each change at once
    return counts


def _format_count(status: str, counted: paging.MatchCount, selection: Selection, page: paging.JobPage) -> str:
    """A count that agrees with the list, which may be newer or have searched further."""
    is_only_status = selection.statuses == (status,)
    on_page = sum(is_only_status or row.status == status for row in page.rows)
    if page.is_complete and (is_only_status or (status in selection.statuses and status not in QUEUED_SORTS)):
        return count(on_page)
    total, is_lower_bound = max(counted.total, on_page), counted.more or on_page > counted.total
    return UNKNOWN if is_lower_bound and not total else count(total, is_lower_bound)


async def queue_counts(answers: SharedAnswers, filters: Mapping[str, str | None]) -> dict[str, str]:
    """The counts that the overview has too. Those that it does not know for these *filters* are missing."""
    if any(value for name, value in filters.items() if name not in ("status", "queue")):
        return {}
    queue = filters["queue"]
    await answers.report_viewer()
    queues = await answers.read_cached("counts", _COUNTS_TTL_S, lambda: read_queue_overview(answers))
    depths = [depth for depth in queues.depths if queue in (None, depth.queue)]
    counts = {"due": backlog.format_backlog_size(BacklogSize.of(*depths))}
    for status in ("scheduled", "waiting", "running", "dead"):
        at_least = any(status in depth.at_least or getattr(depth, status) is None for depth in depths)
        counts[status] = count(sum(getattr(depth, status) or 0 for depth in depths), at_least)
    if queue is None:
        counts["running"] = count(
            sum(worker["running"] for supervisor in queues.supervisors for worker in supervisor["workers"])
        )
        if ended := await answers.read_cached_if_ready(
            "ended", _ENDED_TTL_S, partial(answers.pool.run_read_only, status_sql.count_ended), _WAIT_S
        ):
            counts |= {name: count(getattr(ended, name), name in ended.at_least) for name in ("done", "cancelled")}
    return counts
