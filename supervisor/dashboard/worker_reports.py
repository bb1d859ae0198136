"""The supervisors and their workers, with the jobs that each worker runs according to its last report.

Always true: a malformed part of a report is left out. If a job still has a row in the queue, its kind and queue come
from that row, not from the report.
"""

from datetime import UTC, datetime
from typing import Any, Final

from supervisor.core.db.connections.dashboard_pool import Conn
from supervisor.core.db.queries import dashboard as dashboard_sql
from supervisor.core.db.queries import status as status_sql
from supervisor.core.db.queries.dashboard import JobSummary, WorkerRow

_JOBS_SHOWN: Final = 20
_MAX_JOBS_LOOKED_UP: Final = 2_000
_GONE_AFTER_S: Final = 300.0
_FRESH_REPORT_S: Final = 3.0


def read_supervisors(conn: Conn, schema: str) -> list[dict[str, Any]]:
    """Every supervisor with its workers, the running ones first. Workers without a supervisor come last."""
    rows = dashboard_sql.workers(conn, schema)
    reports = [(row, _sanitize_report(row.doing)) for row in rows]
    ids = [job["id"] for _, report in reports for job in report["jobs"]][:_MAX_JOBS_LOOKED_UP]
    names = dashboard_sql.job_summaries(conn, schema, ids)
    workers: dict[int | None, list[dict[str, Any]]] = {}
    for row, report in reports:
        workers.setdefault(row.parent, []).append(_worker(row, report, names))
    parents = status_sql.parents(conn, schema)
    stalled_kinds = status_sql.kinds_that_cannot_start(parents)
    supervisors = [
        {
            "id": str(parent.id),
            "name": parent.name,
            "host": parent.host,
            "pid": parent.pid,
            "version": parent.version,
            "state": parent.state if parent.alive else "lost",
            "alive": parent.alive,
            "gone": not parent.alive and parent.expires_in_s < -_GONE_AFTER_S,
            "started_at": parent.started_at,
            "listening": _listens(parent.detail),
            "beat_problem": parent.beat_problem and parent.beat_problem[0],
            "quarantined": parent.quarantined,
            "queues": _string_list(parent.detail, "queues"),
            "excluded_queues": _string_list(parent.detail, "excluded_queues") or [],
            "bottlenecks": _string_list(parent.detail, "bottlenecks") or [],
            "workers": workers.pop(parent.id, []),
            **_start_problems(parent, stalled_kinds),
        }
        for parent in parents
    ]
    if orphans := [worker for group in workers.values() for worker in group]:
        supervisors.append(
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
                "excluded_queues": [],
                "bottlenecks": [],
                "workers": orphans,
            }
        )
    return supervisors


def _start_problems(parent: status_sql.ParentRow, stalled_kinds: set[str]) -> dict[str, list[str]]:
    """The processes that *parent* cannot start, and those of their kinds that no other supervisor runs either."""
    if not (problems := parent.start_problems):
        return {}
    return {"start_problems": problems, "stalled_kinds": sorted(stalled_kinds & parent.start_errors.keys())}


def _worker(row: WorkerRow, report: dict[str, Any], names: dict[int, JobSummary]) -> dict[str, Any]:
    jobs = []
    for job in report["jobs"][:_JOBS_SHOWN]:
        job_row = names.get(job["id"])
        jobs.append(
            {
                "id": job["id"],
                "kind": job_row.kind if job_row else job["kind"],
                "queue": job_row.queue if job_row else None,
                "attempt": job_row.attempts if job_row else None,
                "started_at": job["started_at"],
                "returned": job["returned"] or job_row is None,
            }
        )
    return {
        "name": row.name,
        "slot": report["slot"],
        "pid": report["pid"],
        "state": report["state"],
        "role": report["role"],
        "running": max(report["running"], len(report["jobs"])),
        "claimed": report["claimed"],
        "opened_at": row.opened_at,
        "lease_left_s": row.lease_left_s,
        "seen_ago_s": row.seen_ago_s,
        "fresh": row.seen_ago_s is not None and row.seen_ago_s < _FRESH_REPORT_S,
        "jobs": jobs,
        "more": max(0, report["running"] - len(jobs)),
    }


def _sanitize_report(report: Any) -> dict[str, Any]:
    """A worker's report without its malformed parts."""
    report = report if isinstance(report, dict) else {}
    reported = report.get("jobs")
    jobs = [
        {
            "id": job["id"],
            "kind": str(job.get("kind", "?")),
            "started_at": _parse_timestamp(job.get("started")),
            "returned": job.get("phase") == "returned",
        }
        for job in (reported if isinstance(reported, list) else ())
        if isinstance(job, dict) and _is_valid_number(job.get("id"))
    ]
    return {
        "slot": report.get("slot") if _is_valid_number(report.get("slot")) else None,
        "pid": report.get("pid") if _is_valid_number(report.get("pid")) else None,
        "state": str(report.get("state", "not reported yet")),
        "role": str(report.get("role", "regular")),
        "running": report["running"] if _is_valid_number(report.get("running")) else len(jobs),
        "claimed": report["claimed"] if _is_valid_number(report.get("claimed")) else 0,
        "jobs": jobs,
    }


def _listens(detail: Any) -> bool:
    return isinstance(detail, dict) and bool(detail.get("listening"))


def _string_list(detail: Any, field: str) -> list[str] | None:
    value = detail.get(field) if isinstance(detail, dict) else None
    return [name for name in value if isinstance(name, str)] if isinstance(value, list) else None


def _is_valid_number(value: object) -> bool:
    return isinstance(value, int) and not isinstance(value, bool) and 0 <= value < 2**63


def _parse_timestamp(value: object) -> datetime | None:
    if isinstance(value, int | float) and 0 <= value < 253_000_000_000:
        return datetime.fromtimestamp(value, UTC)
    return None
