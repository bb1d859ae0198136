"""Programs read jobs with their steps, errors and results, page through them, and give them another time."""

from datetime import UTC, datetime, timedelta
from typing import Any

import psycopg
import pytest
from cryptography.fernet import Fernet

from supervisor import enqueue, get_job, list_jobs, reschedule_jobs
from supervisor.core.runtime import encryption
from supervisor.errors import CannotDecrypt, InvalidJob
from tests.db.job_states import finished
from tests.support import jobs, logins
from tests.support.database import Database
from tests.support.queue import Holder


@pytest.mark.pg("15", "18")
def test_a_job_is_read_with_its_steps_errors_and_result(db: Database) -> None:
    conn = db.connect()
    conn.execute("set timezone = 'Asia/Tokyo'")
    added = enqueue(conn, "pay", {"text": "100% {schema}"}, unique_key="u", headers={"by": "ann"}, tags=["t"])
    queued = get_job(conn, added)
    assert queued is not None
    assert (queued.status, queued.steps, queued.errors, queued.has_result) == ("queued", (), (), False)
    finished(db, added.id, '{"paid": 7}')

    [job] = list_jobs(conn, key="u")
    assert job.tags == ("t",)
    assert job == get_job(conn, added.id)
    assert (job.status, job.payload, job.headers) == ("done", {"text": "100% {schema}"}, {"by": "ann"})
    assert [(one.event, one.attempt, one.error) for one in job.errors] == [("failed", 1, "ValueError: odd")]
    assert [(one.name, one.state, one.value) for one in job.steps] == [("pay", "done", {"paid": 7})]
    assert (job.has_result, job.result) == (True, {"paid": 7})
    assert job.finished_at == db.value("select finished_at from supervisor.history")
    db.execute("update supervisor.result set expires_at = now()")
    assert [(one.has_result, one.result) for one in list_jobs(conn)] == [(False, None)]
    assert get_job(conn, added.id + 1) is None


def test_a_missing_key_hides_only_the_values(db: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    conn = db.connect()
    for name in ("_keyring", "_is_read"):  # so that they are put back
        monkeypatch.setattr(encryption, name, None)
    encryption.use(Fernet.generate_key().decode())
    finished(db, enqueue(conn, "pay", {"card": 4}).id, encryption.seal('"paid"'))
    [job] = list_jobs(conn)
    assert (job.payload, job.steps[0].value, job.result) == ({"card": 4}, "paid", "paid")
    encryption.use(None)
    [job] = list_jobs(conn)
    assert (job.status, job.has_result) == ("done", True)
    for one, name in ((job, "payload"), (job, "result"), (job.steps[0], "value")):
        with pytest.raises(CannotDecrypt):
            getattr(one, name)


def test_pages_have_each_job_once_while_jobs_come_and_end(db: Database) -> None:
    ids = jobs.enqueue(db, "k", count=7)
    jobs.enqueue(db, "other", count=1500)
    ids += jobs.enqueue(db, "k", count=2)
    worker, seen, before = Holder(db), [], None
    while True:
        page = list_jobs(worker.conn, kind="k", limit=3, before=before)
        seen.append([job.id for job in page])
        jobs.enqueue(db, "k")
        worker.ack(*worker.claim(2).jobs)
        if (before := page.next_before) is None:
            break
    assert seen == [ids[8:5:-1], ids[5:2:-1], ids[2::-1]]


def test_readers_may_read_and_only_operators_reschedule(db: Database) -> None:
    [job] = jobs.enqueue(db, "k")
    at = datetime.now(UTC).replace(microsecond=0) + timedelta(days=1)
    with psycopg.connect(logins.as_login(db, db.conninfo, "operator"), autocommit=True) as operator:
        assert reschedule_jobs(operator, kind="k", run_at=at, dry_run=True) == (1, 0)
        assert not list_jobs(operator, status="scheduled")
        assert reschedule_jobs(operator, kind="k", run_at=at) == (1, 0)
    with psycopg.connect(logins.as_login(db, db.conninfo, "reader"), autocommit=True) as reader:
        assert [(one.id, one.run_at) for one in list_jobs(reader, status="scheduled")] == [(job, at)]
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            reschedule_jobs(reader, job)
    with psycopg.connect(logins.as_login(db, db.conninfo, "producer"), autocommit=True) as producer:
        for read in (list_jobs, lambda conn: get_job(conn, job)):
            with pytest.raises(psycopg.errors.InsufficientPrivilege):
                read(producer)


def test_bad_values_are_refused_before_any_statement(db: Database) -> None:
    conn = db.connect(autocommit=False)
    wrong: dict[str, Any]
    for wrong in ({"limit": 0}, {"limit": 1001}, {"before": "7"}, {"status": "lost"}, {"status": []}, {"key": ""}):
        with pytest.raises(InvalidJob, match=next(iter(wrong))):
            list_jobs(conn, **wrong)
    now = datetime.now(UTC)
    for wrong in ({"run_at": now.replace(tzinfo=None)}, {"run_at": now, "in_": 1}, {"in_": -1}, {"status": "dead"}):
        with pytest.raises(InvalidJob, match=next(iter(wrong))):
            reschedule_jobs(conn, kind="k", **wrong)
    wrong = {"knid": None}
    with pytest.raises(TypeError, match="knid"):
        reschedule_jobs(conn, queue="q", **wrong)
    assert conn.info.transaction_status == psycopg.pq.TransactionStatus.IDLE


def test_the_database_refuses_a_condition_that_it_does_not_know(db: Database) -> None:
    """Ignoring it would let a command of a newer release reach more jobs."""
    with pytest.raises(psycopg.errors.UndefinedFunction, match="colour"):
        db.execute("""select supervisor.find_jobs('{"status": ["dead"], "colour": "red"}', 0, null, null, 9, 9)""")


def test_a_page_of_done_jobs_looks_into_the_history_as_often_as_one_job(db):
    db.execute("select supervisor.enqueue('k') from generate_series(1, 20)")
    worker = Holder(db)
    worker.ack(*worker.claim(20).jobs)

    def lookups(limit):
        with psycopg.connect(db.server.superuser_conninfo(db.name)) as conn:
            conn.execute("set track_functions = 'pl'")
            assert [job.id for job in list_jobs(conn, status="done", limit=limit).jobs] == [*range(20, 0, -1)][:limit]
            return conn.execute("select pg_stat_get_xact_function_calls('supervisor.done_at'::regproc)").fetchone()

    assert lookups(20) == lookups(1) != (None,)
