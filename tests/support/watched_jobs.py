"""Follows a running job: its status, its notes and the programs that it starts."""

from pathlib import Path

from tests.support import proc
from tests.support.database import Database
from tests.support.service import Service
from tests.support.waiting import wait_until


def started(one: Service, job_id: int, count: int = 1) -> int:
    """The pid of the *count*-th program of a job, when it runs."""
    path = Path(one.env["TMPDIR"], f"pids-{job_id}")
    wait_until(lambda: path.exists() and path.read_text().count("\n") >= count, 30, "the program runs")
    return int(path.read_text().split()[count - 1])


def runs(pid: int) -> bool:
    return (found := proc.look(pid)) is not None and found.alive


def until(db: Database, job_id: int, status: str) -> None:
    db.wait_for("select status from supervisor.jobs where id = %s", status, 30, [job_id])


def cancel(db: Database, job_id: int) -> None:
    db.execute("select supervisor.cancel_job(%s::bigint[])", [[job_id]])
    until(db, job_id, "cancelled")


def notes(db: Database, job_id: int) -> list[str]:
    return [note for (note,) in db.rows("select note from effects where job_id = %s order by at", [job_id])]
