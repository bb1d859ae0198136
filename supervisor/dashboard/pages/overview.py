"""The page Overview: what needs attention, the queues, and the jobs that each worker runs now."""

from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Any, Final
from urllib.parse import urlencode

from supervisor.dashboard import backlog
from supervisor.dashboard.pages.queues import MINUTES, Lines, as_lines, described, hour, known
from supervisor.dashboard.render import Page
from supervisor.dashboard.shared_answers import SharedAnswers
from supervisor.db.connections.dashboard_pool import Conn
from supervisor.db.queries import dashboard as dashboard_sql
from supervisor.db.queries import held as held_sql
from supervisor.db.queries import status as status_sql
from supervisor.db.queries.backlog import ALL_QUEUES
from supervisor.features.needs import queries as needs_sql
from supervisor.features.paused_kinds import queries as paused_sql
from supervisor.runtime.formatting import count, length

_SHOWN: Final = 50
_DEAD_SHOWN: Final = 5
_STUCK_SHOWN: Final = 3
_LATE_S: Final = 60.0
_STRANDED_S: Final = 15.0


async def page(answers: SharedAnswers) -> Page:
    """The first page of the dashboard."""
    await answers.report_viewer()
    return Page("overview.html", "Overview", await figures(answers), refresh_s=2.0)


async def figures(answers: SharedAnswers) -> dict[str, Any]:
    """The data of the page."""
    return await answers.shared("overview", 0.9, lambda: _gather(answers))


async def _gather(answers: SharedAnswers) -> dict[str, Any]:
    depths, settings, supervisors, history = await known(answers)
    shown = depths[:_SHOWN]
    lines, whole, away, paused, dead = await answers.pool.look(_read, [one.queue for one in shown])
    running = sum(worker["running"] for one in supervisors for worker in one["workers"])
    stuck = await answers.stuck_jobs() if running else []
    held = await answers.read(held_sql.held) if any(one.dead for one in depths) else []
    stranded = await answers.shared("stranded", _STRANDED_S, lambda: answers.read(held_sql.stranded))
    data = {
        "stranded": [one._asdict() | {"words": one.words} for one in stranded[:_DEAD_SHOWN]],
        "held_compensations": [one._asdict() | {"words": one.words} for one in held[:_DEAD_SHOWN]],
        "stuck": [one._asdict() | {"words": one.words} for one in stuck[:_SHOWN]],
        "stuck_all": len(stuck),
        "needs": [one._asdict() | {"words": one.words} for one in away[:_DEAD_SHOWN]],
        "paused_kinds": [one._asdict() | {"words": one.words} for one in paused[:_DEAD_SHOWN]],
        "asked_at": datetime.now(UTC),
        "minutes": MINUTES,
        "totals": {
            "due": sum(one.due for one in depths),
            "due_at_least": any("due" in one.at_least for one in depths),
            "backlog": backlog.described(depths, ALL_QUEUES, history, MINUTES),
            "scheduled": sum(one.scheduled for one in depths),
            "scheduled_at_least": any("scheduled" in one.at_least for one in depths),
            "waiting": sum(one.waiting or 0 for one in depths),
            "waiting_at_least": any(one.waiting is None or "waiting" in one.at_least for one in depths),
            "running": running,
            "dead": sum(one.dead for one in depths),
            "dead_at_least": any("dead" in one.at_least for one in depths),
            "oldest_due_s": max((one.oldest_due_s for one in depths if one.oldest_due_s is not None), default=None),
            **hour(whole.get("", {})),
        },
        "queues": [described(one, lines, settings.get(one.queue), history, supervisors) for one in shown],
        "left_out": len(depths) - len(shown),
        "supervisors": supervisors,
        "recent_dead": dead,
    }
    return {"remarks": list(_remarks(data)), **data}


def _read(
    conn: Conn, schema: str, queues: list[str]
) -> tuple[Lines, Lines, list[needs_sql.Need], list[paused_sql.PausedKind], list[status_sql.DeadJob]]:
    """The last hour of *queues* and of all queues, unavailable dependencies, paused kinds, and the latest dead jobs."""
    return (
        as_lines(dashboard_sql.lines(conn, schema, minutes=MINUTES, queues=queues)),
        as_lines(dashboard_sql.lines(conn, schema, minutes=MINUTES)),
        [one for one in needs_sql.needs(conn, schema) if one.away],
        paused_sql.paused(conn, schema),
        status_sql.recent_dead(conn, schema, limit=_DEAD_SHOWN),
    )


def _jobs(size: dict[str, Any]) -> str:
    words = backlog.size_words(size)
    return "1 job" if words == "1" else f"{words} jobs"


def _remarks(data: dict[str, Any]) -> Iterator[dict[str, str]]:
    """The problems that an operator should see first. There are none if all is well."""
    living = [one for one in data["supervisors"] if one["alive"]]
    totals = data["totals"]
    if not living:
        waits = f", and the backlog is {_jobs(totals['backlog'])}" if totals["due"] else ""
        yield {"level": "bad", "text": f"No supervisor is running{waits}: start one with supervisor run.", "path": ""}
    for one in data["supervisors"]:
        if not one["alive"] and not one["gone"]:
            text = f"Supervisor {one['name']} on {one['host']} (pid {one['pid']}) has missed its heartbeat."
            yield {"level": "bad", "text": text, "path": ""}
    for one in living:
        if one["beat_problem"]:
            text = f"Celery's beat in supervisor {one['name']} does not work: {one['beat_problem']}."
            yield {"level": "bad", "text": text, "path": "/health"}
        if not one["listening"]:
            text = f"Supervisor {one['name']} finds jobs by polling: notifications do not reach it."
            yield {"level": "warn", "text": text, "path": "/health"}
    for kind, cause in sorted({kind: cause for one in living for kind, cause in one["quarantined"].items()}.items()):
        did = "was charged with a worker's crash" if cause == "crash" else "ignored its timeout, so a worker was killed"
        text = f"Kind {kind} is in quarantine: one of its jobs {did}. Its jobs now run apart from other kinds."
        yield {"level": "warn", "text": text, "path": f"/jobs?{urlencode({'kind': kind})}"}
    for one in data["held_compensations"]:
        path = f"/jobs?{urlencode({'status': 'dead', 'compensation': 'held', 'kind': one['kind']})}"
        yield {"level": "bad", "text": f"{one['words']}. Retry with the right code, or compensate.", "path": path}
    for one in data["stranded"]:
        yield {"level": "bad", "text": f"{one['words']}. Deploy that version again.", "path": f"/jobs/{one['first']}"}
    for one in data["stuck"][:_STUCK_SHOWN]:
        text = f"Job {one['id']} ({one['kind']}) may be stuck: it {one['words']}. See its stack."
        yield {"level": "bad", "text": text, "path": f"/jobs/{one['id']}#where"}
    if (more := data["stuck_all"] - _STUCK_SHOWN) > 0:
        text = f"{count(more)} more {'job' if more == 1 else 'jobs'} may be stuck."
        yield {"level": "bad", "text": text, "path": "/jobs?status=running"}
    for one in [one for one in data["queues"] if one["paused_at"] and one["due"]][:3]:
        text = f"Queue {one['queue']} is paused, with a backlog of {_jobs(one['backlog'])}."
        yield {"level": "warn", "text": text, "path": "/queues"}
    for one in data["paused_kinds"]:
        yield {"level": "warn", "text": one["words"], "path": "/queues#kinds"}
    for one in data["needs"]:
        yield {
            "level": "warn",
            "text": one["words"],
            "path": f"/jobs?{urlencode({'status': 'waiting', 'need': one['name']})}",
        }
    late = [one for one in data["queues"] if (one["oldest_due_s"] or 0) >= _LATE_S and not one["paused_at"]]
    for one in late[:3]:
        text = f"In queue {one['queue']} a job has waited for {length(one['oldest_due_s'])}."
        size = f" Its backlog is {backlog.size_words(one['backlog'])}"
        text += f"{size}, {trend}." if (trend := one["backlog"]["trend"]) else f"{size}."
        if cause := one["limited_by"]:
            text += f" It is limited by {cause['words']}: {cause['remedy']}."
        yield {"level": "warn", "text": text, "path": "/queues"}
    if len(late) > 3:
        text = f"Jobs are late in {len(late) - 3} more {'queue' if len(late) == 4 else 'queues'}, too."
        yield {"level": "warn", "text": text, "path": "/queues"}
    if totals["bad_in_hour"]:
        bad, done = totals["bad_in_hour"], totals["done_in_hour"]
        text = (
            f"{count(bad)} {'run' if bad == 1 else 'runs'} failed or crashed in the last {MINUTES} minutes, and "
            f"{count(done)} {'job' if done == 1 else 'jobs'} succeeded."
        )
        level = "bad" if bad > done else "warn"
        yield {"level": level, "text": text, "path": "/failures?range=1h"}
