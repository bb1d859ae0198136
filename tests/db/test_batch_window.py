"""`batch_window` rounds the due time of a new job up, however the job is enqueued."""

import json
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

import pytest

from supervisor import Batch, NewJob, enqueue, enqueue_many, handler
from supervisor.errors import InvalidHandler
from tests.support.queue import stored


@dataclass
class Text:
    words: str = ""


@handler("window.embed", batch=10, batch_window=timedelta(hours=1))
def embed(texts: Batch[Text]) -> None: ...


WAYS = [
    lambda conn, options: embed.at(**options).enqueue(conn, Text()),
    lambda conn, options: embed.at(**options).enqueue_many(conn, [{}] * 30)[0],
    lambda conn, options: enqueue(conn, embed.kind, **options),
    lambda conn, options: enqueue_many(conn, [NewJob(embed.kind, **options), NewJob("other")])[0],
    lambda conn, options: enqueue_many(conn, [NewJob(embed.kind, **options)] * 1000)[0],
]


def times_of_each_way(db, **options):
    db.execute("select supervisor.declare_kinds(%s, 600)", [json.dumps({embed.kind: embed.for_service(5)})])
    conn = db.connect()
    for number, way in enumerate(WAYS):
        own = {name: f"{value}{number}" if name.endswith("_key") else value for name, value in options.items()}
        job_id = way(conn, own).id
        db.rows("select from supervisor.pass_gates('-infinity', 1000)")
        row = stored(db, job_id)
        yield datetime.fromisoformat(row["created_at"]), datetime.fromisoformat(row["run_at"])


def test_a_job_is_due_at_the_end_of_the_current_window(db):
    for options in ({}, {"unique_key": "u", "max_delay": 1}, {"fair_key": "f"}):
        for created_at, run_at in times_of_each_way(db, **options):
            assert run_at.timestamp() == (created_at.timestamp() // 3600 + 1) * 3600, options


def test_an_explicit_due_time_is_kept(db):
    for options in ({"in_": 0}, {"in_": 7}, {"run_at": datetime(2020, 1, 1, tzinfo=UTC)}):
        for created_at, run_at in times_of_each_way(db, **options):
            assert (run_at - created_at).total_seconds() == options.get("in_", 0)


def test_only_a_batch_handler_declares_a_window():
    with pytest.raises(InvalidHandler, match="batch_window needs batch"):
        handler("window.single", batch_window=1)(lambda: None)
