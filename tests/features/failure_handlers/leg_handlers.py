"""A trip whose legs are child jobs. Its provider honours idempotency keys, and its worker is killed once at `kill`."""

import os
import signal
import time

import psycopg

from supervisor import Job, Reject, SyncJob, handler, workflow
from supervisor.errors import JobsFailed


def _execute(statement: str, *values: object) -> int:
    with psycopg.connect(os.environ["SUPERVISOR_DATABASE_URL"], autocommit=True) as conn:
        return conn.execute(statement, values).rowcount


def _reach(point: str, kill: str) -> None:
    if point == kill and _execute("insert into killed values (%s) on conflict do nothing", kill):
        os.kill(os.getpid(), signal.SIGKILL)


def book(name: str, what: str, key: str, kill: str) -> tuple[str, str]:
    _reach(f"before {what}", kill)
    _execute("insert into booking values (%s, %s, %s) on conflict do nothing", name, what, key)
    _reach(f"after {what}", kill)
    return what, key


def undo(job: Job, booking: tuple[str, str], kill: str) -> None:
    (what, key), refund = booking, job.step_key()
    _reach(f"before undo {what}", kill)
    _execute("update booking set refunds = array_remove(refunds, %s) || %s::text where key = %s", refund, refund, key)
    _reach(f"after undo {what}", kill)


@handler("leg")
def leg(job: Job, name: str, what: str, full: str, kill: str) -> tuple[str, str]:
    if what == full:
        raise Reject("full")
    booking = book(name, what, str(job.id), kill)
    while name == "late" and job.services.run.stop_reason is None:  # it finishes without noticing the request
        time.sleep(0.02)
    return booking


@workflow("trip", compensate={"charge": undo, "legs": undo})
def trip(job: SyncJob, name: str, full: str, kill: str) -> None:
    job.step("charge", book, name, "charge", job.step_key("charge"), kill)
    try:
        job.gather("legs", [leg.new_job(name, what, full, kill) for what in ("flight", "hotel")])
    except JobsFailed as error:
        _reach("gathered", kill)
        raise Reject("full") from error
    _reach("gathered", kill)
