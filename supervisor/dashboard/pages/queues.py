"""The page Queues: how many jobs wait and for how long, and the counts of the last hour.

Always true: counting stops at a limit, which is lower if there are many lanes. `at_least` names the counts that
reached it. A backlog beyond the limit is estimated.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import asdict, replace
from functools import partial
from typing import Any, Final, NamedTuple

from supervisor.core.control import paging
from supervisor.core.control.selection import select
from supervisor.core.db.connections.dashboard_pool import Conn
from supervisor.core.db.queries import backlog as backlog_sql
from supervisor.core.db.queries import dashboard as dashboard_sql
from supervisor.core.db.queries import figures
from supervisor.core.db.queries import gates as gates_sql
from supervisor.core.db.queries import status as status_sql
from supervisor.core.db.queries.backlog import BacklogSample
from supervisor.core.db.queries.dashboard import MinuteCount
from supervisor.core.db.queries.depths import MAX_COUNTED
from supervisor.core.db.queries.run_stats import MINUTE_S
from supervisor.core.db.queries.status import QueueDepth
from supervisor.core.features.needs import queries as needs_sql
from supervisor.core.features.paused_kinds import queries as paused_sql
from supervisor.core.features.queue_limits import queries as queues_sql
from supervisor.core.features.queue_limits.queries import QueueSettings
from supervisor.core.metrics import OTHER_LABEL
from supervisor.core.runtime.formatting import rate
from supervisor.dashboard import backlog, bottlenecks, parameters
from supervisor.dashboard.render import Page
from supervisor.dashboard.shared_answers import SEARCH_BUDGET_S, SharedAnswers
from supervisor.dashboard.worker_reports import read_supervisors

MINUTES: Final = 60
FAILURE_OUTCOMES: Final = frozenset({"failed", "dead", "crashed"})
MAX_SHOWN: Final = 200
_REGISTER_EVERY_S: Final = 30.0
_GATES_TTL_S: Final = 5.0
_COSTLY_TTL_S: Final = 5.0
_MAX_COUNTED_TOTAL: Final = 40_000
_MAX_STALLED_JOBS: Final = 200
_UNNAMED: Final = "unnamed"
_CAPPED: Final = "capped"

type MinuteSeries = dict[str, dict[str, list[int]]]


class QueueOverview(NamedTuple):
    """The queues, their settings by name, the supervisors with their workers, and the backlogs of the last hour.

    `stalled` names the queues with jobs whose handler no supervisor can start.
    """

    depths: list[QueueDepth]
    settings: dict[str, QueueSettings]
    supervisors: list[dict[str, Any]]
    history: list[BacklogSample]
    stalled: set[str]


async def queues(answers: SharedAnswers, params: Mapping[str, str]) -> Page:
    """The page with the queues that have `q` in their name. Those whose jobs have waited longest come first."""
    text = parameters.text(params, "q")
    await answers.report_viewer()
    data = await answers.read_cached(f"queues {text!r}", 1.0, lambda: _load_data(answers, text))
    return Page("queues.html", "Queues", data, refresh_s=5.0)


def filter_queues_by_name(depths: Iterable[QueueDepth], text: str | None) -> list[QueueDepth]:
    """The queues with *text* in their name, in any case."""
    return [depth for depth in depths if (text or "").casefold() in depth.queue.casefold()]


async def _load_data(answers: SharedAnswers, text: str | None) -> dict[str, Any]:
    depths, settings, supervisors, history, stalled = await read_queue_overview(answers)
    depths = filter_queues_by_name(depths, text)
    shown = depths[:MAX_SHOWN]
    lines = await read_minute_series(answers, shown)
    waiting, gates_age_s = await answers.read_cached(
        "gates", _GATES_TTL_S, lambda: answers.pool.run_read_only(_read_waiting)
    )
    needs = await answers.pool.run_read_only(needs_sql.needs)
    paused = await answers.pool.run_read_only(paused_sql.paused)
    return {
        "q": text,
        "gates": None if waiting is None else _dicts(waiting.by_gate),
        "steps": None if waiting is None else _dicts(waiting.by_step),
        "needs": [need._asdict() | {"words": need.words, "away": need.away} for need in needs[:MAX_SHOWN]],
        "paused_kinds": [paused_kind._asdict() | {"words": paused_kind.words} for paused_kind in paused[:MAX_SHOWN]],
        "gates_counted_s_ago": gates_age_s,
        "gates_limit": gates_sql.MAX_COUNTED,
        "minutes": MINUTES,
        "queues": [
            describe_queue(depth, lines, settings.get(depth.queue), history, supervisors, stalled) for depth in shown
        ],
        "left_out": len(depths) - len(shown),
    }


async def read_minute_series(answers: SharedAnswers, depths: Sequence[QueueDepth]) -> MinuteSeries:
    """The last hour of these queues.

    Workers count the runs of a queue that no handler or setting names as "other". The failures of such a queue are
    counted from its jobs instead. Its series has the key _UNNAMED if some of its successes may be among the "other"
    ones, and _CAPPED if it may have more failures.
    """
    names = [OTHER_LABEL, *(depth.queue for depth in depths)]
    lines = as_minute_series(
        await answers.pool.run_read_only(dashboard_sql.counts_per_minute, minutes=MINUTES, queues=names)
    )
    unnamed = [depth for depth in depths if depth.queue not in lines and (depth.dead or OTHER_LABEL in lines)]
    if unnamed:
        read = partial(answers.pool.run_read_only, dashboard_sql.recent_failures, minutes=MINUTES, limit=MAX_COUNTED)
        rows = await answers.read_cached("recent failures", _COSTLY_TTL_S, read)
        if sum(row.jobs for row in rows) < figures.COSTLY_ROWS // 10:
            answers.invalidate("recent failures")  # a small database shows each change at once
        failures = as_minute_series(rows)
        flags: dict[str, list[int]] = {_UNNAMED: []} if "done" in lines.get(OTHER_LABEL, {}) else {}
        flags |= {_CAPPED: []} if sum(row.jobs for row in rows) >= MAX_COUNTED else {}
        lines |= {depth.queue: failures.get(depth.queue, {}) | flags for depth in unnamed}
    return lines


def _read_waiting(conn: Conn, schema: str) -> tuple[gates_sql.WaitingCounts | None, float | None]:
    return figures.GATES.read_cached(conn, schema) or (gates_sql.count_waiting(conn, schema), None)


def _dicts(by_name: Mapping[str, gates_sql.GateCount]) -> dict[str, dict[str, Any]]:
    return {name: record._asdict() for name, record in by_name.items()}


async def read_queue_overview(answers: SharedAnswers) -> QueueOverview:
    """The queues that are in use or have settings. Those whose jobs have waited longest come first.

    Running jobs are counted from the workers' reports, so a job that is claimed but not started does not count.
    """
    await answers.read_cached(
        "lanes", _REGISTER_EVERY_S, lambda: answers.pool.run_and_commit(status_sql.register_lanes)
    )
    counted, history = await answers.read_cached(
        "depths", _COSTLY_TTL_S, lambda: answers.pool.run_read_only(_read_depths, answers.has_changed_lately)
    )
    rows_read = sum(
        depth.due + depth.scheduled + (depth.waiting or 0) + depth.dead
        for depth in counted
        if depth.counted_s_ago is None
    )
    if rows_read < figures.COSTLY_ROWS:
        answers.invalidate("depths")  # a small database shows each change at once
    depths = [replace(depth) for depth in counted]
    all_settings, supervisors = await answers.pool.run_read_only(
        lambda conn, schema: (queues_sql.settings(conn, schema), read_supervisors(conn, schema))
    )
    settings = {queue.name: queue for queue in all_settings}
    idle = sorted(settings.keys() - {depth.queue for depth in depths})
    depths += [QueueDepth(name) for name in idle]
    running = Counter(
        job["queue"] for supervisor in supervisors for worker in supervisor["workers"] for job in worker["jobs"]
    )
    for depth in depths:
        depth.running = running[depth.queue]
        depth.paused = depth.queue in settings and settings[depth.queue].paused_at is not None  # counts may be older
        depth.at_least = [name for name in depth.at_least if name != "running"]
    stalled: set[str] = set()
    if kinds := sorted({kind for supervisor in supervisors for kind in supervisor.get("stalled_kinds", ())}):
        stalled = await answers.read_cached(f"stalled {kinds}", _COSTLY_TTL_S, lambda: _queues_of(answers, kinds))
    return QueueOverview(depths, settings, supervisors, history, stalled)


async def _queues_of(answers: SharedAnswers, kinds: Sequence[str]) -> set[str]:
    """The queues in which a short search finds queued jobs of these *kinds*."""
    ids: list[int] = []
    search = partial(
        paging.count, max_count=_MAX_STALLED_JOBS, kept=_MAX_STALLED_JOBS, budget_s=SEARCH_BUDGET_S / len(kinds)
    )
    for kind in kinds:
        selection = select({"status": "queued", "kind": kind}, any_name=True)
        ids += (await answers.read(partial(search, selection=selection))).ids
    return {job.queue for job in (await answers.pool.run_read_only(dashboard_sql.job_summaries, ids)).values()}


def _read_depths(conn: Conn, schema: str, must_count: bool) -> tuple[list[QueueDepth], list[BacklogSample]]:
    """Every queue in use, without its running jobs, and the history of the backlogs."""
    history = backlog_sql.samples(conn, schema, MINUTE_S, MINUTES)
    depths = status_sql.depths(conn, schema, max_total=_MAX_COUNTED_TOTAL, running=False, use_cache=not must_count)
    return sorted(depths, key=lambda depth: (-(depth.oldest_due_s or 0.0), depth.queue)), history


def describe_queue(
    depth: QueueDepth,
    lines: MinuteSeries,
    settings: QueueSettings | None,
    history: Sequence[BacklogSample],
    supervisors: Sequence[Mapping[str, Any]],
    stalled: Collection[str],
) -> dict[str, Any]:
    """A queue with the counts of its last hour and its settings."""
    hour_counts = hour_summary(lines.get(depth.queue, {}))
    cause = bottlenecks.cause_of(
        depth, settings, supervisors, hour_counts["done_line"][-2] + hour_counts["bad_line"][-2]
    )
    return {
        **asdict(depth),
        **hour_counts,
        "done_is_known": _UNNAMED not in lines.get(depth.queue, {}),
        "bad_at_least": _CAPPED in lines.get(depth.queue, {}),
        "limited_by": cause and cause._asdict(),
        "backlog": backlog.describe_backlog([depth], depth.queue, history, MINUTES, stalled),
        "paused_at": settings.paused_at if settings else None,
        "paused_by": settings.paused_by if settings else None,
        "max_running": settings.max_running if settings else None,
        "max_per_worker": settings.max_per_worker if settings else None,
        "places_taken": settings.running if settings else None,
        "counted": settings.counted if settings else True,
        "rate": rate(settings.rate_limit, settings.rate_period_s) if settings else None,
    }


def as_minute_series(rows: Iterable[MinuteCount]) -> MinuteSeries:
    """The counts by queue and event, one number per minute."""
    by_name: MinuteSeries = {}
    for row in rows:
        if 0 <= row.minute < MINUTES:
            by_name.setdefault(row.queue, {}).setdefault(row.event, [0] * MINUTES)[row.minute] += row.jobs
    return by_name


def hour_summary(events: dict[str, list[int]]) -> dict[str, Any]:
    """The charts of one queue and their sums: jobs that were done, and bad ends (failed, dead, crashed)."""
    done = events.get("done", [0] * MINUTES)
    bad = [sum(minute) for minute in zip(*(events[name] for name in FAILURE_OUTCOMES if name in events), strict=True)]
    bad = bad or [0] * MINUTES
    return {"done_line": done, "bad_line": bad, "done_in_hour": sum(done), "bad_in_hour": sum(bad)}
