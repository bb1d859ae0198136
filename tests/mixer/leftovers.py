"""What the tables may hold when every job has ended, and when everything that is kept for a time has had its time."""

import time
from typing import Final

from tests.support.database import Database
from tests.support.queue import pruning

EMPTY: Final = (
    "job",
    "gate_note",
    "need",
    "need_job",
    "awaited",
    "key_hold",
    "set_aside",
    "kind_parking",
    "backfill_turn",
)
"""The service empties these by itself."""
WITH_DEAD_JOBS: Final = {"gated": "job_id", "step": "job_id", "past_step": "job_id", "job_after": "child"}
"""These keep rows of dead and cancelled jobs, for a retry. The column names the job."""
FOR_A_TIME: Final = {
    "dead_letter": "finished_at", "failed_job": "at", "result": "expires_at", "run_log": "expires_at",
    "signal": "expires_at", "unique_hold": "until", "rate": "until", "rate_owed": "until", "need_site": "at",
    "message": "check_at", "stream_part": "expires_at", "stack": "at", "celery_state": "expires_at",
    "cause": "check_at", "kept_tags": "check_at", "lane_scan": "expires_at",
}  # fmt: skip
"""These are pruned by the time in this column."""
WITH_PARTS: Final = ("stream_event",)
"""These are pruned with the rows of stream_part."""
NOT_OF_JOBS: Final = (
    "history", "history_default", "jobs", "tally", "run_stats", "session", "look", "lane", "parent", "waiting", "queue",
    "place", "pace", "schedule", "schedule_version", "handler", "follow_up",
    "handler_version", "handler_parameters", "rebuild", "migration", "relay",
    "outbox", "outbox_parked", "outbox_sent", "outbox_sent_default", "outbox_part", "outbox_log", "outbox_connector",
    "subscription",
    "outbox_handover", "inbox", "inbox_received", "inbox_parked", "deleted_job", "past_release", "thinning", "figure",
    "paused_kind", "rare_event", "key_priority", "quarantine", "submission", "key_mark", "key_bound",
)  # fmt: skip
"""The history, figures, settings, processes and events: no job leaves anything to be cleared away in them."""


def leftovers(db: Database, deadline_s: float) -> list[str]:
    """Name the rows that stay. This prunes the dead letters, so read the ledger first. A service must be running."""
    found = []
    # A need that was away when its last job ended is forgotten an hour later.
    db.execute("update supervisor.need set since = since - interval '2 h', held_until = held_until - interval '2 h'")
    db.execute("update supervisor.gate_note set at = least(at, now())")  # some are for deadlines an hour away
    until = time.monotonic() + deadline_s
    while any(_rows(db, table) for table in EMPTY) and time.monotonic() < until:
        time.sleep(0.2)
    for table, column in WITH_DEAD_JOBS.items():
        found += _rows(db, table, f"{column} not in (select id from supervisor.dead_letter)")
    db.execute("update supervisor.history set payload = null")  # a message that was not received stays as long
    db.execute(
        "delete from supervisor.history "
        "where id in (select job_id from supervisor.stream_part union select job_id from supervisor.cause)"
    )  # as when the history has had its time
    for table, column in FOR_A_TIME.items():
        db.execute(f"update supervisor.{table} set {column} = {column} - interval '100 days'")
    for _ in range(2):  # a row may have to wait for another one, which the same call removes later
        while db.value(pruning(limit=100000)):
            pass
    causes = None
    while causes != (causes := db.value("select count(*) from supervisor.cause")):  # one generation goes each day
        for table in ("cause", "kept_tags"):
            db.execute(f"update supervisor.{table} set check_at = check_at - interval '100 days'")
        while db.value(pruning(limit=100000)):
            pass
    return found + [row for table in (*EMPTY, *WITH_DEAD_JOBS, *FOR_A_TIME, *WITH_PARTS) for row in _rows(db, table)]


def _rows(db: Database, table: str, where: str = "true") -> list[str]:
    rows = db.rows(f"select left(to_json(x)::text, 400) from supervisor.{table} x where {where} limit 5")
    return [f"left in {table}: {row}" for (row,) in rows]
