"""Enqueues the parents of gather_handlers.py, and reads what became of their children."""

from supervisor import enqueue
from tests.support.jobs import job

DAY_1 = "datetime.date(2026, 1, 1)"
DAY_2 = "datetime.date(2026, 1, 2)"


def spec(kind, payload=None, **options):
    return [kind, payload or {}, options]


def gather(conn, *specs, **options):
    return enqueue(conn, "g.parent", {"specs": specs}, **options).id


def ids(db, kind):
    return [row[0] for row in db.rows("select id from supervisor.jobs where kind = %s order by id", [kind])]


def status(db, *job_ids):
    return [job(db, one)["status"] for one in job_ids]


def error(db, job_id, reason):
    found = job(db, job_id)
    assert (found["status"], found["reason"]) == ("dead", reason), found["last_error"]
    return found["last_error"]
