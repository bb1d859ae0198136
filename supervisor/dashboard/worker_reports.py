"""The supervisors and their workers, with the jobs that each worker runs according to its last report.

Always true: a malformed part of a report is left out. If a job still has a row in the queue, its kind and queue come
from that row, not from the report.
"""

from datetime import UTC, datetime
from typing import Any, Final

from supervisor.db.connections.dashboard_pool import Conn
from supervisor.db.queries import dashboard as dashboard_sql
from supervisor.db.queries import status as status_sql
from supervisor.db.queries.dashboard import Named, WorkerRow

_JOBS_SHOWN: Final = 20
_JOBS_IN_ALL: Final = 2_000
_GONE_S: Final = 300.0
_FRESH_S: Final = 3.0


def fleet(conn: Conn, schema: str) -> list[dict[str, Any]]:
    """Every supervisor with its workers, the running ones first. Workers without a supervisor come last."""
    rows = dashboard_sql.workers(conn, schema)
    reports = [(row, _checked(row.doing)) for row in rows]
    ids = [job["id"] for _, doing in reports for job in doing["jobs"]][:_JOBS_IN_ALL]
    names = dashboard_sql.named(conn, schema, ids)
    workers: dict[int | None, list[dict[str, Any]]] = {}
    for row, doing in reports:
        workers.setdefault(row.parent, []).append(_worker(row, doing, names))
    found = [
        {
            "id": str(parent.id),
            "name": parent.name,
            "host": parent.host,
            "pid": parent.pid,
            "version": parent.version,
            "state": parent.state if parent.alive else "lost",
            "alive": parent.alive,
            "gone": not parent.alive and parent.expires_in_s < -_GONE_S,
            "started_at": parent.started_at,
            "listening": _listens(parent.detail),
            "beat_problem": parent.beat_problem and parent.beat_problem[0],
            "quarantined": parent.quarantined,
            "queues": _names(parent.detail, "queues"),
            "bottlenecks": _names(parent.detail, "bottlenecks") or [],
            "workers": workers.pop(parent.id, []),
        }
        for parent in status_sql.parents(conn, schema)
    ]
    if orphans := [worker for left in workers.values() for worker in left]:
        found.append(
            {
                "id": "",
                "name": "no supervisor",
                "host": "",
                "pid": None,
                "version": "",
                "state": "orphaned",
                "alive": False,
                "gone": True,
                "started_at": None,
                "listening": False,
                "beat_problem": None,
                "quarantined": {},
                "queues": None,
                "bottlenecks": [],
                "workers": orphans,
            }
        )
    return found


def _worker(row: WorkerRow, doing: dict[str, Any], names: dict[int, Named]) -> dict[str, Any]:
    jobs = []
    for job in doing["jobs"][:_JOBS_SHOWN]:
        known = names.get(job["id"])
        jobs.append(
            {
                "id": job["id"],
                "kind": known.kind if known else job["kind"],
                "queue": known.queue if known else None,
                "attempt": known.attempts if known else None,
                "started_at": job["started_at"],
                "returned": job["returned"] or known is None,
            }
        )
    return {
        "name": row.name,
        "slot": doing["slot"],
        "pid": doing["pid"],
        "state": doing["state"],
        "role": doing["role"],
        "running": max(doing["running"], len(doing["jobs"])),
        "claimed": doing["claimed"],
        "opened_at": row.opened_at,
        "lease_left_s": row.lease_left_s,
        "seen_ago_s": row.seen_ago_s,
        "fresh": row.seen_ago_s is not None and row.seen_ago_s < _FRESH_S,
        "jobs": jobs,
        "more": max(0, doing["running"] - len(jobs)),
    }


def _checked(doing: Any) -> dict[str, Any]:
    """A worker's report without its malformed parts."""
    doing = doing if isinstance(doing, dict) else {}
    reported = doing.get("jobs")
    jobs = [
        {
            "id": job["id"],
            "kind": str(job.get("kind", "?")),
            "started_at": _point(job.get("started")),
            "returned": job.get("phase") == "returned",
        }
        for job in (reported if isinstance(reported, list) else ())
        if isinstance(job, dict) and _number(job.get("id"))
    ]
    return {
        "slot": doing.get("slot") if _number(doing.get("slot")) else None,
        "pid": doing.get("pid") if _number(doing.get("pid")) else None,
        "state": str(doing.get("state", "not reported yet")),
        "role": str(doing.get("role", "regular")),
        "running": doing["running"] if _number(doing.get("running")) else len(jobs),
        "claimed": doing["claimed"] if _number(doing.get("claimed")) else 0,
        "jobs": jobs,
    }


def _listens(detail: Any) -> bool:
    return isinstance(detail, dict) and bool(detail.get("listening"))


def _names(detail: Any, field: str) -> list[str] | None:
    found = detail.get(field) if isinstance(detail, dict) else None
    return [name for name in found if isinstance(name, str)] if isinstance(found, list) else None


def _number(value: object) -> bool:
    return isinstance(value, int) and not isinstance(value, bool) and 0 <= value < 2**63


def _point(value: object) -> datetime | None:
    if isinstance(value, int | float) and 0 <= value < 253_000_000_000:
        return datetime.fromtimestamp(value, UTC)
    return None
