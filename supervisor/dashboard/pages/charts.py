"""The page Charts: backlog, throughput, failures, run time and waiting time over time, and for each kind or queue.

The charts omit the times of runs whose worker died, and the last seconds of a supervisor that was killed. In JSON, a
percentile above the last bucket is null.

Parameters of the address: range (ranges.py), queue, kind, by (kind or queue), sort (a key of SORTS).
"""

from collections import Counter
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from math import inf
from typing import Any, Final

from supervisor.core.db.connections.dashboard_pool import Conn
from supervisor.core.db.queries import backlog as backlog_sql
from supervisor.core.db.queries import dashboard as dashboard_sql
from supervisor.core.db.queries import run_stats
from supervisor.core.db.queries.backlog import ALL_QUEUES, BacklogSize
from supervisor.core.db.queries.depths import MAX_COUNTED
from supervisor.core.db.queries.run_stats import ENDS, MINUTE_S, DurationHistogram, Stats, StatsSelection
from supervisor.core.metrics import MAX_LABELS, OTHER_LABEL
from supervisor.core.runtime.formatting import count
from supervisor.dashboard import backlog, parameters, plots
from supervisor.dashboard.pages.queues import read_queue_overview
from supervisor.dashboard.ranges import RANGES
from supervisor.dashboard.render import Page
from supervisor.dashboard.shared_answers import SharedAnswers

MAX_SHOWN: Final = 50
_FAILURE_OUTCOMES: Final = ("failed", "crashed", "dead")


def _failure_count(stats: Stats) -> int:
    return sum(stats.outcome_counts.get(end, 0) for end in _FAILURE_OUTCOMES)


SORTS: Final[Mapping[str, Callable[[Stats], float]]] = {
    "done": lambda stats: stats.outcome_counts["done"],
    "bad": _failure_count,
    "run": lambda stats: stats.run.mean_s or 0,
    "busy": lambda stats: stats.run.total_s,
    "wait": lambda stats: stats.wait.mean_s or 0,
}


async def page(answers: SharedAnswers, params: Mapping[str, str]) -> Page:
    """The page for the runs that match the parameters."""
    kind = parameters.text(params, "kind")
    filters = {
        "range": parameters.choice(params, "range", RANGES) or "1h",
        "queue": parameters.text(params, "queue"),
        "kind": kind,
        "by": parameters.choice(params, "by", ("kind", "queue")) or ("queue" if kind else "kind"),
        "sort": parameters.choice(params, "sort", SORTS) or "done",
    }
    return await answers.read_cached(f"charts {filters}", 2.0, lambda: _load_data(answers, filters))


async def _load_data(answers: SharedAnswers, filters: Mapping[str, Any]) -> Page:
    due, names = None, [filters["queue"]]
    if filters["queue"] == OTHER_LABEL:
        names = [depth.queue for depth in (await read_queue_overview(answers)).depths]
    if not filters["kind"]:  # backlogs are counted by queue only
        queues = await read_queue_overview(answers)
        depths = [depth for depth in queues.depths if filters["queue"] in (None, depth.queue)]
        due = backlog.describe_backlog(depths, filters["queue"] or ALL_QUEUES, queues.history, 0, queues.stalled)
    return await answers.pool.run_read_only(_read, filters, due, names)


def _backlogs(
    conn: Conn, schema: str, filters: Mapping[str, Any], current_size: BacklogSize
) -> list[BacklogSize | None]:
    """The backlog in each period. The last period includes the one of *current_size*."""
    span = RANGES[filters["range"]]
    history = backlog_sql.samples(conn, schema, span.period_s, span.points)
    sizes = backlog.backlog_over_time(filters["queue"] or ALL_QUEUES, history, span.points)
    # The history does not say which sizes were estimated, but those above the limit of a count may be.
    *earlier, last = (size._replace(margin=1) if size and size.jobs > MAX_COUNTED else size for size in sizes)
    return [*earlier, max(last, current_size) if last and span.period_s > MINUTE_S else current_size]


def _read(
    conn: Conn, schema: str, filters: Mapping[str, Any], due: Mapping[str, Any] | None, queues: list[str]
) -> Page:
    span = RANGES[filters["range"]]
    now = dashboard_sql.now(conn, schema)
    start_s = (now // span.period_s + 1) * span.period_s - span.seconds
    selection = StatsSelection(span.period_s, start_s, span.points, filters["by"], filters["queue"], filters["kind"])
    periods, stats_by_name = run_stats.sums(conn, schema, selection)
    names = sorted(stats_by_name, key=lambda name: (-SORTS[filters["sort"]](stats_by_name[name]), name))
    lines = run_stats.outcome_series(conn, schema, selection, names[:MAX_SHOWN], bars=span.bars)
    total_stats = sum(stats_by_name.values(), Stats())
    starts = [datetime.fromtimestamp(at, UTC) for at in range(start_s, start_s + span.seconds, span.period_s)]
    sizes = _backlogs(conn, schema, filters, BacklogSize(due["jobs"], due["margin"], due["at_least"])) if due else []
    data = {
        "filter": filters,
        "backlog": due and {**due, "line": [size and size.jobs for size in sizes]},
        "period_s": span.period_s,
        "totals": _document(total_stats),
        "periods": [{"at": at, **_document(period)} for at, period in zip(starts, periods, strict=True)],
        "rows": [
            {"name": name, **_document(stats_by_name[name]), "done_line": done, "bad_line": bad}
            for name, (done, bad) in lines.items()
        ],
        "left_out": len(names) - len(lines),
    }
    hints = {
        "total_stats": total_stats,
        "stats_by_name": stats_by_name,
        "minutes": (now - start_s) / 60,
        "bar_minutes": span.seconds // span.bars // 60,
        "unnamed_queues": _unnamed_queues(conn, schema, selection, queues)
        if filters["queue"] == OTHER_LABEL or (filters["queue"] and not filters["kind"] and not names)
        else {},
        "other_label": OTHER_LABEL,
        "max_names": MAX_LABELS,
        "period_labels": [f"{at:%H:%M}" if span.period_s == MINUTE_S else f"{at:%b %d %H:%M}" for at in starts],
        "first_s": start_s,
        "ticks": plots.ticks(start_s, span.seconds),
        "plots": {
            "backlog": plots.backlog_plot(sizes) if sizes else None,
            "done": plots.run_ends_plot(periods, ("done",)),
            "bad": plots.run_ends_plot(periods, _FAILURE_OUTCOMES),
            "run": plots.times_plot([period.run for period in periods]),
            "wait": plots.times_plot([period.wait for period in periods]),
        },
    }
    return Page("charts.html", "Charts", data, hints, refresh_s=5.0 if span.period_s == MINUTE_S else 30.0)


def _unnamed_queues(conn: Conn, schema: str, selection: StatsSelection, queues: list[str]) -> dict[str, str]:
    """Those of *queues* whose runs are not recorded under their names, each with its dead jobs of the time range."""
    _, recorded = run_stats.sums(conn, schema, selection._replace(by="queue", queue=None, kind=None))
    minutes = selection.period_s * selection.points // MINUTE_S
    dead = Counter[str]()
    for row in dashboard_sql.recent_failures(conn, schema, minutes=minutes, limit=MAX_COUNTED):
        dead[row.queue] += row.jobs if row.event == "dead" else 0
    unnamed = [queue for queue in queues if queue not in recorded or queue == OTHER_LABEL]
    unnamed.sort(key=lambda queue: (-dead[queue], queue))
    return {queue: count(dead[queue], dead.total() >= MAX_COUNTED) for queue in unnamed[:MAX_SHOWN]}


def _document(stats: Stats) -> dict[str, Any]:
    ends = {end: stats.outcome_counts.get(end, 0) for end in ENDS}
    return {**ends, "bad": _failure_count(stats), "run": _times(stats.run), "wait": _times(stats.wait)}


def _times(times: DurationHistogram) -> dict[str, float | None]:
    bounds = {f"p{percent}_within_s": times.percentile_bound_s(percent) for percent in (50, 95, 99)}
    return {
        "count": sum(times.buckets.values()),
        "total_s": times.total_s,
        "mean_s": times.mean_s,
        **{name: None if bound == inf else bound for name, bound in bounds.items()},
    }
