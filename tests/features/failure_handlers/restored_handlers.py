"""Orders that charge, and then book a parcel in a child saga. Their effects are outside the queue's schema."""

import os
import time

import psycopg

from supervisor import Ended, SyncJob, handler, workflow


def note(what: str) -> str:
    with psycopg.connect(os.environ["SUPERVISOR_DATABASE_URL"], autocommit=True) as conn:
        conn.execute("insert into effect values (%s)", [what])
        while what == "slow" and not conn.execute("select from effect where what = 'backup'").rowcount:
            time.sleep(0.05)
    return what


def undo(what: str | None) -> None:
    note(f"undo {what}")


@handler("order.alert")
def alert(ended: Ended) -> None:
    note("alert")


@workflow("parcel.book", compensate={"label": undo})
def parcel(job: SyncJob) -> None:
    job.step("label", note, "label")
    job.wait_for("shipped")


@workflow("order.fulfil", compensate={"charge": undo}, compensate_after=0, on_failure=alert)
def order(job: SyncJob, charge: str) -> None:
    job.step("charge", note, charge)
    job.gather("parcels", [parcel.new_job()])
