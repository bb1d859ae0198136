"""The limits of the logs that are kept: in a run, in a job, in a worker, and in time."""

from types import SimpleNamespace

import pytest
from structlog.testing import capture_logs

from supervisor import delete_jobs
from supervisor.core.db.connections.link import Link
from supervisor.core.features.job_logs import worker as log_store
from supervisor.core.features.job_logs.model import MAX_LOG_BYTES, MIN_LOG_BYTES, Excerpt, read_lines
from supervisor.core.features.job_logs.queries import job_logs
from supervisor.service.worker.state.run import Run
from tests.support.database import Database
from tests.support.jobs import enqueue
from tests.support.logs import store_log
from tests.support.queue import pruning


@pytest.mark.parametrize("most_bytes", [MIN_LOG_BYTES, MAX_LOG_BYTES])
@pytest.mark.parametrize("text", ["x", "x" * 700, "\U0001f600" * 2000], ids=["short", "long", "too long"])
def test_an_excerpt_has_both_ends_and_counts_the_rest(most_bytes: int, text: str) -> None:
    excerpt = Excerpt(most_bytes)
    for _ in range(250):
        excerpt.add({"event": text, "logger": text, "exception": f"{text}!", text: [text]})
    logged, written = excerpt.text()
    lines = read_lines(written)
    assert len(written.encode()) <= most_bytes
    assert len(lines) <= 200
    assert (lines[0].number, lines[-1].number, logged) == (1, 250, 250)
    assert [line.left_out for line in lines if line.left_out] == [250 - len(lines)]
    assert lines[0].message == text or "characters left out" in lines[0].message
    assert str(lines[0].exception).endswith("!")


def test_a_late_statement_takes_no_line_away(db: Database) -> None:
    store_log(db, 1, ["first", "second"])
    store_log(db, 1, ["first"])
    assert [run.logged for run in job_logs(db.connect(), db.schema, 1)] == [2]


def test_old_runs_and_expired_logs_are_removed(db: Database) -> None:
    store_log(db, 1, ["expired"], for_s=-1)
    for attempt in range(1, 26):
        store_log(db, 2, ["again"], attempt=attempt)
    db.execute(pruning())
    assert db.rows("select job_id, min(attempt), count(*) from supervisor.run_log group by 1") == [(2, 6, 20)]


async def test_logs_that_find_no_room_are_dropped_and_counted(db: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_store, "_WAITING_BYTES", 10_000)
    link = Link(db.conninfo, name="test", statement_timeout_s=30, connect_timeout_s=30)
    store = log_store.LogStore(link, db.schema, worker="shop/0", keep_s=60)
    for job_id in range(1, 101):
        store.keep(Run(SimpleNamespace(id=job_id, token=1, attempt=1), 0), {"event": "x" * 500})
    with capture_logs() as told:
        await store.close(30)
    assert db.rows("select min(job_id), count(*) from supervisor.run_log") == [(91, 10)]
    assert [(line["event"], line["runs"]) for line in told] == [("job_logs.dropped", 90)]


@pytest.mark.parametrize("stored_first", [True, False])
async def test_the_lines_of_a_batch_are_erased_with_any_of_its_jobs(stored_first: bool, db: Database) -> None:
    link = Link(db.conninfo, name="test", statement_timeout_s=30, connect_timeout_s=30)
    store = log_store.LogStore(link, db.schema, worker="shop/0", keep_s=60)
    ids = enqueue(db, "k", count=6)
    for call in (ids[:3], ids[3:5], ids[5:]):
        runs = [Run(SimpleNamespace(id=job_id, token=1, attempt=1), 0) for job_id in call]
        runs[0].batch_runs = runs
        store.keep(runs[0], {"event": "the same line"})
    if stored_first:
        await store.close(30)
    assert delete_jobs(db.connect(), ids[1]) == (1, 0)
    await store.close(30)
    assert db.rows("select job_id from supervisor.run_log order by 1") == [(one,) for one in ids[3:]]
