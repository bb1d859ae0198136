"""Deleting a job leaves nothing of it in any table, frees what it held, and misleads none who wait for it."""

import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import psycopg
import pytest
from cryptography.fernet import Fernet

from supervisor import (
    NewJob,
    cancel_jobs,
    delete_jobs,
    enqueue,
    enqueue_many,
    list_jobs,
    remove_signal,
    result_of,
    signal,
)
from supervisor.core.control.paging import BATCH
from supervisor.core.runtime import encryption
from supervisor.errors import InvalidJob, JobCancelled, JobUnknown
from supervisor.workflows.queries.steps import Wait
from tests.db.job_states import finished
from tests.support import jobs, logins
from tests.support.database import Database
from tests.support.erasure import MARK, marked
from tests.support.gates import check_gates
from tests.support.logs import store_log
from tests.support.queue import Holder, stored
from tests.support.waiting import wait_until


def naming(db: Database) -> set[str]:
    """The tables that have a row of any job."""
    tables = db.rows(
        "select table_name from information_schema.columns"
        " where table_schema = 'supervisor' and column_name in ('job_id', 'child')"
    )
    every = ["jobs", "gate_note", *(table for (table,) in tables)]
    return {table for table in every if db.value(f"select exists (select from supervisor.{table})")}


def add(db: Database, **options: Any) -> int:
    return enqueue(db.connect(), "k", {"to": MARK}, headers={"to": MARK}, tags=[MARK], **options).id


@pytest.mark.pg("15", "18")
def test_nothing_of_a_job_stays_in_any_table(db: Database) -> None:
    worker = Holder(db)
    done = add(db, unique_key=f"u{MARK}", unique_for=3600, unique_states=["queued", "running", "done"])
    finished(db, done, f'"{MARK}"')
    dead = add(db, ordering_key=f"o{MARK}", on_dead="hold", max_attempts=1)
    check_gates(db)
    worker.settle(worker.claim().jobs, "failed", error=f"ValueError: {MARK}")
    asleep = add(db)
    worker.wait(worker.claim().jobs[0], Wait(MARK, 1, 1, "signal", None, MARK))
    lacking = add(db)
    db.execute("update supervisor.job set last_error = %s where id = %s", [f"Away: {MARK}\nmore", lacking])
    db.execute(
        "select supervisor.wait_for_need(id, null, 'mail', true, null) from supervisor.job j where id = %s", [lacking]
    )
    check_gates(db)
    db.execute("update supervisor.need set error = %s", [f"Away: {MARK}"])
    db.execute("delete from supervisor.gate_note where gate = 7")  # it is the need's, not the job's
    add(db, after=[dead], start_within=3600)
    add(db, concurrency_key=f"c{MARK}", concurrency_limit=1, fair_key=MARK, in_=3600)
    add(db, rate_key=f"r{MARK}", rate_limit=1, rate_period=60, in_=3600)
    for job in (done, dead, asleep):
        store_log(db, job, [MARK])
    assert marked(db) >= {
        "job", "dead_letter", "history", "failed_job", "result", "run_log", "step", "gated", "gate_note", "need",
        "unique_hold",
    }  # fmt: skip

    with psycopg.connect(logins.as_login(db, db.conninfo, "operator"), autocommit=True) as operator:
        assert delete_jobs(operator, payload_contains=MARK, dry_run=True) == (7, 0)
        assert delete_jobs(operator, tags=MARK) == (7, 0)

    store_log(db, done, [MARK], attempt=2)  # workers send logs a moment after the run
    assert (marked(db), naming(db)) == (set(), set())
    assert enqueue(worker.conn, "k", unique_key=f"u{MARK}").created


def test_other_jobs_keep_all_their_data(db: Database) -> None:
    kept = add(db)
    finished(db, kept, "1")
    store_log(db, kept, [MARK])
    keys: dict[str, Any] = {"concurrency_key": "c", "concurrency_limit": 1, "in_": 3600, "start_within": 60}
    add(db, **keys)
    before = marked(db), naming(db), db.rows("select * from supervisor.jobs order by id")
    assert delete_jobs(db.connect(), [add(db, **keys), 999]) == (1, 0)
    assert (marked(db), naming(db), db.rows("select * from supervisor.jobs order by id")) == before
    assert db.rows("select distinct gate from supervisor.gate_note order by 1") == [(3,), (6,)]


def test_data_that_outlasts_the_history_is_deleted_by_id(db: Database) -> None:
    job = add(db)
    finished(db, job, f'"{MARK}"')
    db.execute("delete from supervisor.history")
    store_log(db, job, [MARK])
    assert marked(db) == {"result", "run_log", "kept_tags"}
    assert [delete_jobs(db.connect(), job) for _ in range(2)] == [(1, 0), (0, 0)]
    assert naming(db) == set()


def test_a_running_job_is_left_alone_and_one_that_has_lost_its_lease_writes_nothing(db: Database) -> None:
    worker, job = Holder(db), add(db)
    [run] = worker.claim().jobs
    for dry_run in (True, False):
        assert delete_jobs(worker.conn, kind="k", dry_run=dry_run) == (0, 1)
    assert (stored(db, job)["status"], stored(db, job)["cancel_at"]) == ("running", None)
    db.execute("update supervisor.job set lease = null")
    assert delete_jobs(worker.conn, job) == (1, 0)
    worker.settle(run, "failed", error=MARK)
    worker.ack(run, keep=2)
    store_log(db, job, [MARK])
    assert (marked(db), naming(db)) == (set(), set())


def test_a_log_that_is_sent_during_the_delete_is_dropped(db: Database) -> None:
    job, other = add(db), add(db)
    conn = db.connect(autocommit=False)
    delete_jobs(conn, job)
    sender = threading.Thread(target=lambda: [store_log(db, one, [MARK]) for one in (job, other)])
    sender.start()
    with db.connect() as watcher:
        wait_until(lambda: watcher.execute("select from pg_locks where not granted").rowcount, 10, "the log waits")
    conn.commit()
    sender.join(30)
    assert db.rows("select job_id from supervisor.run_log") == [(other,)]


@pytest.mark.parametrize("status", ["queued", "dead", "done"])
def test_children_go_on_only_if_they_would_have(status: str, db: Database) -> None:
    worker, parent = Holder(db), add(db, max_attempts=1)
    children = [add(db, after=[parent], after_failed=failed) for failed in ("hold", "cancel", "run")]
    check_gates(db)
    if status == "done":
        worker.ack(*worker.claim().jobs)
    elif status == "dead":
        worker.settle(worker.claim().jobs, "failed", error="no")
    assert delete_jobs(worker.conn, parent) == (1, 0)
    check_gates(db)
    assert worker.claim(9).ids == (children if status == "done" else children[2:])
    if status != "done":
        why = f"prerequisite job {parent} was deleted"
        assert db.rows("select status, last_error from supervisor.dead_letter") == [("cancelled", why)] * 2


@pytest.mark.parametrize("done", [False, True])
def test_a_gather_wakes_up_and_finds_its_member_gone(done: bool, db: Database) -> None:
    worker, job = Holder(db), add(db)
    [run] = worker.claim().jobs
    member = add(db)
    worker.wait(run, Wait("all", 1, 1, "jobs", None, None), [member])
    check_gates(db)
    if done:
        worker.ack(*worker.claim().jobs)
    assert delete_jobs(worker.conn, member) == (1, 0)
    check_gates(db)
    assert worker.claim(9).ids == [job]
    assert db.rows("select status, value from supervisor.gathered_ends(%s, %s::bigint[])", [job, [member]]) == [
        (None, None)
    ]


@pytest.mark.parametrize("key", [{"ordering_key": "o"}, {"concurrency_key": "c", "concurrency_limit": 1}], ids=str)
@pytest.mark.parametrize("late", [False, True])
def test_the_next_job_gets_the_key_even_if_it_comes_during_the_delete(key: Any, late: bool, db: Database) -> None:
    holder, conn = add(db, **key), db.connect(autocommit=False)
    following = [] if late else [add(db, **key)]
    check_gates(db)
    delete_jobs(conn, holder)
    following = following or [add(db, **key)]
    check_gates(db)
    conn.commit()
    db.execute("update supervisor.gate_note set at = now()")
    check_gates(db)
    assert Holder(db).claim(9).ids == following


def test_a_caller_that_waits_does_not_take_the_job_for_done(db: Database) -> None:
    done = add(db)
    finished(db, done, "1")
    queued = add(db)
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(result_of, db.connect(), queued, timeout=30)
        db.wait_for("select count(*)::int from supervisor.awaited", 1)
        assert delete_jobs(db.connect(), [done, queued]) == (2, 0)
        with pytest.raises(JobCancelled, match="deleted"):
            waiting.result(30)
    with pytest.raises(JobUnknown):
        result_of(db.connect(), done, timeout=30)


def test_many_keys_in_one_transaction_take_few_locks(db: Database) -> None:
    jobs.enqueue_all(db, [{"kind": "k", "ordering_key": f"{MARK}{n}"} for n in range(1200)])
    conn = db.connect(autocommit=False)
    assert delete_jobs(conn, kind="k") == (1200, 0)
    assert conn.execute("select from pg_locks where pid = pg_backend_pid() and locktype = 'advisory'").rowcount <= 200
    conn.commit()
    check_gates(db)
    assert marked(db) == set()


def test_an_unsafe_delete_is_refused(db: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    job, conn = add(db), db.connect()
    for role in ("producer", "worker", "reader"):
        login = psycopg.connect(logins.as_login(db, db.conninfo, role), autocommit=True)
        with login, pytest.raises(psycopg.errors.InsufficientPrivilege):
            delete_jobs(login, job)
    with pytest.raises(InvalidJob, match="or a filter"):
        delete_jobs(conn, key=None)
    conn.execute("set default_transaction_isolation = 'repeatable read'")
    with pytest.raises(psycopg.Error, match="needs READ COMMITTED"):
        delete_jobs(conn, job)
    for name in ("_keyring", "_is_read"):  # so that they are put back
        monkeypatch.setattr(encryption, name, None)
    encryption.use(Fernet.generate_key().decode())
    hidden, conn = add(db, queue="secret"), db.connect()
    for keys in (encryption.keyring(), None):  # the database decides, not the settings of the caller
        monkeypatch.setattr(encryption, "_keyring", keys)
        for dry_run in (True, False):
            with pytest.raises(InvalidJob, match=f"job {hidden}, so jobs would be missed"):
                delete_jobs(conn, payload_contains=MARK, dry_run=dry_run)
    assert db.statuses() == {"queued": 2}
    assert not list_jobs(conn, payload_contains="gAAAAA")
    assert delete_jobs(conn, payload_contains=MARK, queue="default") == (1, 0)


@pytest.mark.parametrize("wanted", [{"status": "queued"}, {"status": "waiting"}, {"waits_for": "parents"}])
def test_a_delete_reaches_the_jobs_that_its_first_batch_has_cancelled(wanted: Any, db: Database) -> None:
    conn = db.connect()
    parent = add(db, after=[enqueue(conn, "other", in_=3600)])
    enqueue_many(conn, [NewJob("k", {"to": MARK}, after=[parent])] * (BATCH + 5))
    assert delete_jobs(conn, kind="k", **wanted) == (BATCH + 6, 0)
    assert marked(db) == set()


def test_a_delete_spares_jobs_that_match_only_as_its_side_effect(db: Database) -> None:
    conn, parent = db.connect(), add(db, max_attempts=1)
    worker = Holder(db)
    worker.settle(worker.claim().jobs, "failed", error="ValueError")
    cancel_jobs(conn, enqueue_many(conn, [NewJob("k", {})] * BATCH))
    child = add(db, after=[parent], after_failed="hold")
    assert delete_jobs(conn, status=["dead", "cancelled"]) == (BATCH + 1, 0)
    assert db.rows("select id, status from supervisor.jobs") == [(child, "cancelled")]


@pytest.mark.parametrize("members", [50, BATCH + 5])
def test_a_cancel_counts_the_members_that_go_with_their_gatherer(members: int, db: Database) -> None:
    worker, job = Holder(db), add(db)
    [run] = worker.claim().jobs
    own = enqueue_many(worker.conn, [NewJob("k", {}, in_=3600)] * members)
    db.execute("update supervisor.job set headers = %s where id <> %s", [f'{{"supervisor-parent-job": "{job}"}}', job])
    worker.wait(run, Wait("all", 1, 1, "jobs", None, None), [one.id for one in own])
    assert cancel_jobs(worker.conn, kind="k", dry_run=True) == cancel_jobs(worker.conn, kind="k") == (members + 1, 0)


@pytest.mark.parametrize("options", [{"unique_states": ["queued"]}, {"unique_states": ["done"], "unique_for": 60}])
def test_a_key_that_is_held_in_other_states_is_shown_and_found(options: Any, db: Database) -> None:
    conn, job, other = db.connect(), add(db, unique_key="u", **options), add(db, unique_key="v", **options)
    assert [(one.id, one.unique_key) for one in list_jobs(conn, key="u")] == [(job, "u")]
    assert delete_jobs(conn, key="u") == (1, 0)
    assert [one.id for one in list_jobs(conn)] == [other]


def test_a_removed_signal_still_reaches_the_job_that_waited_for_it(db: Database) -> None:
    worker, job = Holder(db), add(db)
    worker.wait(worker.claim().jobs[0], Wait("go", 1, 1, "signal", None, "go"))
    signal(worker.conn, "go", MARK)
    with psycopg.connect(logins.as_login(db, db.conninfo, "producer"), autocommit=True) as producer:
        assert [remove_signal(producer, "go") for _ in range(2)] == [True, False]
    check_gates(db)
    assert (worker.claim().ids, marked(db)) == ([job], {"job", "step"})
    assert signal(worker.conn, "go", "anew")


def test_no_worker_claims_a_job_while_its_signal_is_being_removed(db):
    worker, job = Holder(db), add(db)
    worker.wait(worker.claim().jobs[0], Wait("go", 1, 1, "signal", None, "go"))
    signal(worker.conn, "go", MARK)
    check_gates(db)
    with (conn := db.connect()).transaction():
        assert remove_signal(conn, "go")
        assert worker.claim().ids == []
    assert worker.claim().ids == [job]
