"""The page Overview: what needs attention, the queues, and the jobs that each worker runs now."""

from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Any, Final, NamedTuple
from urllib.parse import urlencode

from supervisor.core.db.connections.dashboard_pool import Conn
from supervisor.core.db.queries import dashboard as dashboard_sql
from supervisor.core.db.queries import held as held_sql
from supervisor.core.db.queries import status as status_sql
from supervisor.core.db.queries.backlog import ALL_QUEUES
from supervisor.core.features.needs import queries as needs_sql
from supervisor.core.features.paused_kinds import queries as paused_sql
from supervisor.core.runtime.formatting import count, format_duration
from supervisor.dashboard import backlog
from supervisor.dashboard.pages.queues import (
    MINUTES,
    MinuteSeries,
    as_minute_series,
    describe_queue,
    hour_summary,
    read_minute_series,
    read_queue_overview,
)
from supervisor.dashboard.render import Page
from supervisor.dashboard.shared_answers import SharedAnswers

_MAX_SHOWN: Final = 50
_DEAD_SHOWN: Final = 5
_STUCK_SHOWN: Final = 3
_LATE_S: Final = 60.0
_STRANDED_TTL_S: Final = 15.0


class _Remark(NamedTuple):
    level: str
    text: str
    path: str = ""


async def page(answers: SharedAnswers) -> Page:
    """The first page of the dashboard."""
    await answers.report_viewer()
    return Page("overview.html", "Overview", await read_page_data(answers), refresh_s=2.0)


async def read_page_data(answers: SharedAnswers) -> dict[str, Any]:
    """The data of the page."""
    return await answers.read_cached("overview", 0.9, lambda: _load_data(answers))


async def _load_data(answers: SharedAnswers) -> dict[str, Any]:
    depths, settings, supervisors, history, stalled = await read_queue_overview(answers)
    shown = depths[:_MAX_SHOWN]
    lines = await read_minute_series(answers, shown)
    total_lines, unavailable_needs, paused, dead = await answers.pool.run_read_only(_read)
    running = sum(worker["running"] for supervisor in supervisors for worker in supervisor["workers"])
    stuck = await answers.stuck_jobs() if running else []
    held = await answers.read(held_sql.count_held_compensations) if any(depth.dead for depth in depths) else []
    stranded = await answers.read_cached(
        "stranded", _STRANDED_TTL_S, lambda: answers.read(held_sql.count_stranded_workflows)
    )
    data = {
        "stranded": [workflow._asdict() | {"words": workflow.words} for workflow in stranded[:_DEAD_SHOWN]],
        "held_compensations": [
            compensation._asdict() | {"words": compensation.words} for compensation in held[:_DEAD_SHOWN]
        ],
        "stuck": [stuck_job._asdict() | {"words": stuck_job.words} for stuck_job in stuck[:_MAX_SHOWN]],
        "stuck_all": len(stuck),
        "needs": [need._asdict() | {"words": need.words} for need in unavailable_needs[:_DEAD_SHOWN]],
        "paused_kinds": [paused_kind._asdict() | {"words": paused_kind.words} for paused_kind in paused[:_DEAD_SHOWN]],
        "asked_at": datetime.now(UTC),
        "minutes": MINUTES,
        "totals": {
            "due": sum(depth.due for depth in depths),
            "due_at_least": any("due" in depth.at_least for depth in depths),
            "backlog": backlog.describe_backlog(depths, ALL_QUEUES, history, MINUTES, stalled),
            "scheduled": sum(depth.scheduled for depth in depths),
            "scheduled_at_least": any("scheduled" in depth.at_least for depth in depths),
            "waiting": sum(depth.waiting or 0 for depth in depths),
            "waiting_at_least": any(depth.waiting is None or "waiting" in depth.at_least for depth in depths),
            "running": running,
            "dead": sum(depth.dead for depth in depths),
            "dead_at_least": any("dead" in depth.at_least for depth in depths),
            "oldest_due_s": max(
                (depth.oldest_due_s for depth in depths if depth.oldest_due_s is not None), default=None
            ),
            **hour_summary(total_lines.get("", {})),
        },
        "queues": [
            describe_queue(depth, lines, settings.get(depth.queue), history, supervisors, stalled) for depth in shown
        ],
        "left_out": len(depths) - len(shown),
        "supervisors": supervisors,
        "recent_dead": dead,
    }
    return {"remarks": [remark._asdict() for remark in _remarks(data)], **data}


def _read(
    conn: Conn, schema: str
) -> tuple[MinuteSeries, list[needs_sql.Need], list[paused_sql.PausedKind], list[status_sql.DeadJob]]:
    """The last hour of all queues, unavailable dependencies, paused kinds, and the latest dead jobs."""
    return (
        as_minute_series(dashboard_sql.counts_per_minute(conn, schema, minutes=MINUTES)),
        [need for need in needs_sql.needs(conn, schema) if need.away],
        paused_sql.paused(conn, schema),
        status_sql.recent_dead(conn, schema, limit=_DEAD_SHOWN),
    )


def _format_job_count(size: dict[str, Any]) -> str:
    size_text = backlog.format_backlog_size(size)
    return "1 job" if size_text == "1" else f"{size_text} jobs"


def _remarks(data: dict[str, Any]) -> Iterator[_Remark]:
    """The problems that an operator should see first. There are none if all is well."""
    live_supervisors = [supervisor for supervisor in data["supervisors"] if supervisor["alive"]]
    totals = data["totals"]
    if not live_supervisors:
        backlog_note = f", and the backlog is {_format_job_count(totals['backlog'])}" if totals["due"] else ""
        yield _Remark("bad", f"No supervisor is running{backlog_note}: start one with supervisor run.")
    for supervisor in data["supervisors"]:
        if not supervisor["alive"] and not supervisor["gone"]:
            text = (
                f"Supervisor {supervisor['name']} on {supervisor['host']} (pid {supervisor['pid']}) "
                "has missed its heartbeat."
            )
            yield _Remark("bad", text)
    for supervisor in live_supervisors:
        for problem in supervisor.get("start_problems", [])[:_DEAD_SHOWN]:
            yield _Remark("bad", problem, "/health")
        if supervisor["beat_problem"]:
            text = f"Celery's beat in supervisor {supervisor['name']} does not work: {supervisor['beat_problem']}."
            yield _Remark("bad", text, "/health")
        if not supervisor["listening"]:
            text = f"Supervisor {supervisor['name']} finds jobs by polling: notifications do not reach it."
            yield _Remark("warn", text, "/health")
    for kind, cause in sorted(
        {kind: cause for supervisor in live_supervisors for kind, cause in supervisor["quarantined"].items()}.items()
    ):
        incident = (
            "was charged with a worker's crash" if cause == "crash" else "ignored its timeout, so a worker was killed"
        )
        text = f"Kind {kind} is in quarantine: one of its jobs {incident}. Its jobs now run apart from other kinds."
        yield _Remark("warn", text, f"/jobs?{urlencode({'kind': kind})}")
    for compensation in data["held_compensations"]:
        path = f"/jobs?{urlencode({'status': 'dead', 'compensation': 'held', 'kind': compensation['kind']})}"
        yield _Remark("bad", f"{compensation['words']}. Retry with the right code, or compensate.", path)
    for workflow in data["stranded"]:
        yield _Remark("bad", f"{workflow['words']}. Deploy that version again.", f"/jobs/{workflow['first']}")
    for stuck_job in data["stuck"][:_STUCK_SHOWN]:
        text = f"Job {stuck_job['id']} ({stuck_job['kind']}) may be stuck: it {stuck_job['words']}. See its stack."
        yield _Remark("bad", text, f"/jobs/{stuck_job['id']}#where")
    if (omitted := data["stuck_all"] - _STUCK_SHOWN) > 0:
        text = f"{count(omitted)} more {'job' if omitted == 1 else 'jobs'} may be stuck."
        yield _Remark("bad", text, "/jobs?status=running")
    for queue in [queue for queue in data["queues"] if queue["paused_at"] and queue["due"]][:3]:
        text = f"Queue {queue['queue']} is paused, with a backlog of {_format_job_count(queue['backlog'])}."
        yield _Remark("warn", text, "/queues")
    for paused_kind in data["paused_kinds"]:
        yield _Remark("warn", paused_kind["words"], "/queues#kinds")
    for need in data["needs"]:
        yield _Remark("warn", need["words"], f"/jobs?{urlencode({'status': 'waiting', 'need': need['name']})}")
    late = [queue for queue in data["queues"] if (queue["oldest_due_s"] or 0) >= _LATE_S and not queue["paused_at"]]
    for queue in late[:3]:
        text = f"In queue {queue['queue']} a job has waited for {format_duration(queue['oldest_due_s'])}."
        size = f" Its backlog is {backlog.format_backlog_size(queue['backlog'])}"
        text += f"{size}, {trend}." if (trend := queue["backlog"]["trend"]) else f"{size}."
        if cause := queue["limited_by"]:
            text += f" It is limited by {cause['words']}: {cause['remedy']}."
        yield _Remark("warn", text, "/queues")
    if len(late) > 3:
        text = f"Jobs are late in {len(late) - 3} more {'queue' if len(late) == 4 else 'queues'}, too."
        yield _Remark("warn", text, "/queues")
    if dead := totals["dead"]:
        jobs = "1 job is" if dead == 1 else f"{count(dead, totals['dead_at_least'])} jobs are"
        yield _Remark("bad", f"{jobs} dead, and must be retried or deleted.", "/failures")
    if totals["bad_in_hour"]:
        failed, done = totals["bad_in_hour"], totals["done_in_hour"]
        text = (
            f"{count(failed)} {'run' if failed == 1 else 'runs'} failed or crashed in the last {MINUTES} minutes, and "
            f"{count(done)} {'job' if done == 1 else 'jobs'} succeeded."
        )
        level = "bad" if failed > done else "warn"
        yield _Remark(level, text, "/failures?range=1h")
