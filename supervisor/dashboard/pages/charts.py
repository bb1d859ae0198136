"""The page Charts: backlog, throughput, failures, run time and waiting time over time, and for each kind or queue.

The charts omit the times of runs whose worker died, and the last seconds of a supervisor that was killed. In JSON, a
percentile above the last bucket is null.

Parameters of the address: range (ranges.py), queue, kind, by (kind or queue), sort (a key of SORTS).
"""

from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from math import inf
from typing import Any, Final

from supervisor.dashboard import backlog, parameters, plots
from supervisor.dashboard.pages.queues import known
from supervisor.dashboard.ranges import RANGES
from supervisor.dashboard.render import Page
from supervisor.dashboard.shared_answers import SharedAnswers
from supervisor.db.connections.dashboard_pool import Conn
from supervisor.db.queries import backlog as backlog_sql
from supervisor.db.queries import dashboard as dashboard_sql
from supervisor.db.queries import run_stats
from supervisor.db.queries.backlog import ALL_QUEUES, BacklogSize
from supervisor.db.queries.depths import MOST_COUNTED
from supervisor.db.queries.run_stats import ENDS, MINUTE_S, Stats, StatsSelection, Times
from supervisor.metrics import MAX_LABELS, OTHER

MOST_SHOWN: Final = 50
_BAD: Final = ("failed", "crashed", "dead")


def _bad(stats: Stats) -> int:
    return sum(stats.ends.get(end, 0) for end in _BAD)


SORTS: Final[Mapping[str, Callable[[Stats], float]]] = {
    "done": lambda stats: stats.ends["done"],
    "bad": _bad,
    "run": lambda stats: stats.run.mean_s or 0,
    "busy": lambda stats: stats.run.total_s,
    "wait": lambda stats: stats.wait.mean_s or 0,
}


async def page(answers: SharedAnswers, params: Mapping[str, str]) -> Page:
    """The page for the runs that match the parameters."""
    kind = parameters.text(params, "kind")
    asked = {
        "range": parameters.choice(params, "range", RANGES) or "1h",
        "queue": parameters.text(params, "queue"),
        "kind": kind,
        "by": parameters.choice(params, "by", ("kind", "queue")) or ("queue" if kind else "kind"),
        "sort": parameters.choice(params, "sort", SORTS) or "done",
    }
    return await answers.shared(f"charts {asked}", 2.0, lambda: _gather(answers, asked))


async def _gather(answers: SharedAnswers, asked: Mapping[str, Any]) -> Page:
    due = None
    if not asked["kind"]:  # backlogs are counted by queue only
        queues = await known(answers)
        depths = [depth for depth in queues.depths if asked["queue"] in (None, depth.queue)]
        due = backlog.described(depths, asked["queue"] or ALL_QUEUES, queues.history, 0)
    return await answers.pool.look(_read, asked, due)


def _backlogs(conn: Conn, schema: str, asked: Mapping[str, Any], now: BacklogSize) -> list[BacklogSize | None]:
    """The backlog in each period. The last period includes the one of *now*."""
    span = RANGES[asked["range"]]
    history = backlog_sql.samples(conn, schema, span.period_s, span.points)
    sizes = backlog.over_time(asked["queue"] or ALL_QUEUES, history, span.points)
    # The history does not say which sizes were estimated, but those above the limit of a count may be.
    *earlier, last = (size._replace(margin=1) if size and size.jobs > MOST_COUNTED else size for size in sizes)
    return [*earlier, max(last, now) if last and span.period_s > MINUTE_S else now]


def _read(conn: Conn, schema: str, asked: Mapping[str, Any], due: Mapping[str, Any] | None) -> Page:
    span = RANGES[asked["range"]]
    now = dashboard_sql.now(conn, schema)
    first = (now // span.period_s + 1) * span.period_s - span.seconds
    chosen = StatsSelection(span.period_s, first, span.points, asked["by"], asked["queue"], asked["kind"])
    periods, named = run_stats.sums(conn, schema, chosen)
    names = sorted(named, key=lambda name: (-SORTS[asked["sort"]](named[name]), name))
    lines = run_stats.lines(conn, schema, chosen, names[:MOST_SHOWN], bars=span.bars)
    whole = sum(named.values(), Stats())
    starts = [datetime.fromtimestamp(at, UTC) for at in range(first, first + span.seconds, span.period_s)]
    sizes = _backlogs(conn, schema, asked, BacklogSize(due["jobs"], due["margin"], due["at_least"])) if due else []
    data = {
        "filter": asked,
        "backlog": due and {**due, "line": [size and size.jobs for size in sizes]},
        "period_s": span.period_s,
        "totals": _document(whole),
        "periods": [{"at": at, **_document(period)} for at, period in zip(starts, periods, strict=True)],
        "rows": [
            {"name": name, **_document(named[name]), "done_line": done, "bad_line": bad}
            for name, (done, bad) in lines.items()
        ],
        "left_out": len(names) - len(lines),
    }
    hints = {
        "whole": whole,
        "named": named,
        "minutes": (now - first) / 60,
        "bar_minutes": span.seconds // span.bars // 60,
        "other": OTHER,
        "most_names": MAX_LABELS,
        "starts": [f"{at:%H:%M}" if span.period_s == MINUTE_S else f"{at:%b %d %H:%M}" for at in starts],
        "first_s": first,
        "ticks": plots.ticks(first, span.seconds),
        "plots": {
            "backlog": plots.of_backlog(sizes) if sizes else None,
            "done": plots.of_ends(periods, ("done",)),
            "bad": plots.of_ends(periods, _BAD),
            "run": plots.of_times([period.run for period in periods]),
            "wait": plots.of_times([period.wait for period in periods]),
        },
    }
    return Page("charts.html", "Charts", data, hints, refresh_s=5.0 if span.period_s == MINUTE_S else 30.0)


def _document(stats: Stats) -> dict[str, Any]:
    ends = {end: stats.ends.get(end, 0) for end in ENDS}
    return {**ends, "bad": _bad(stats), "run": _times(stats.run), "wait": _times(stats.wait)}


def _times(times: Times) -> dict[str, float | None]:
    bounds = {f"p{percent}_within_s": times.within_s(percent) for percent in (50, 95, 99)}
    return {
        "count": sum(times.buckets.values()),
        "total_s": times.total_s,
        "mean_s": times.mean_s,
        **{name: None if bound == inf else bound for name, bound in bounds.items()},
    }
