"""Deleting by tag reaches the data that has outlived a job, and the signals with the tag, but nothing else."""

import json

import psycopg
import pytest

from supervisor import delete_jobs, enqueue, list_jobs, signal, signal_many
from supervisor.errors import InvalidJob
from supervisor.workflows.queries.steps import Wait
from tests.db.shared import shares_db
from tests.support.cli import cli
from tests.support.erasure import MARK, let_days_pass, marked
from tests.support.gates import check_gates
from tests.support.logs import store_log
from tests.support.queue import Holder, pruning

__all__ = ["cli"]
pytestmark = shares_db

DAY = 86_400


def add(db, **options):
    return enqueue(db.connect(), "k", tags=[MARK], **options).id


@pytest.mark.parametrize("keep", [0, 1])
@pytest.mark.parametrize("way", ["work", "finish_job"])
@pytest.mark.parametrize("data", ["late log", "unique key", "celery state"])
def test_data_is_found_by_tag_after_the_history(db, data, way, keep):
    options = {"unique key": {"unique_key": MARK, "unique_for": 30 * DAY}, "celery state": {"unique_key": "celery:1"}}
    worker, job = Holder(db), add(db, **options.get(data, {}))
    [run] = worker.claim().jobs
    if way == "work":
        worker.ack(run, keep=keep)
    else:
        db.execute("select supervisor.finish_job(%s, %s, 1, 0, %s)", [worker.session, job, keep])
    if data == "late log":
        store_log(db, job, [MARK], for_s=30 * DAY)
    elif data == "celery state":
        db.execute(
            "insert into supervisor.celery_state (key, value, expires_at)"
            " values ('celery-task-meta-1', %s, now() + '30 days')",
            [json.dumps(MARK)],
        )
    let_days_pass(db, 9)
    assert len(marked(db) - {"kept_tags"}) == 1
    assert not list_jobs(worker.conn, tags=MARK)
    assert delete_jobs(worker.conn, tags=MARK, kind="k") == delete_jobs(worker.conn, tags=[MARK, "vip"]) == (0, 0)
    assert delete_jobs(worker.conn, tags=MARK) == (1, 0)
    assert marked(db) == set()


def test_the_log_of_a_dead_job_is_found_after_its_retention(db):
    worker, job = Holder(db), add(db, max_attempts=1)
    worker.settle(worker.claim().jobs, "failed", error=MARK)
    store_log(db, job, [MARK])
    db.value(pruning(dead_days=0))
    assert marked(db) == {"run_log", "kept_tags"}
    assert (delete_jobs(worker.conn, tags=MARK), marked(db)) == ((1, 0), set())


def test_tags_are_kept_only_as_long_as_data_is(db):
    worker, job = Holder(db), add(db)
    add(db)
    worker.ack(*worker.claim(2).jobs)
    store_log(db, job, [MARK], for_s=10 * DAY)
    assert db.rows("select job_id from supervisor.kept_tags") == [(job,)]
    let_days_pass(db, 11)
    assert marked(db) == set()


def test_the_tags_of_a_job_that_exists_decide(db):
    job = add(db)
    store_log(db, job, ["a line"])
    db.execute("update supervisor.job set tags = '{other}'")
    assert delete_jobs(db.connect(), tags=MARK) == (0, 0)


def test_results_from_before_the_upgrade_are_found_through_the_parent_unless_they_were_joined(db):
    worker, parent = Holder(db), add(db)
    [run] = worker.claim().jobs
    own, joined = (enqueue(worker.conn, "k").id for _ in range(2))
    worker.wait(run, Wait("all", 1, 1, "jobs", None, None), [own, joined])
    worker.ack(*worker.claim(2).jobs, keep=0)
    db.execute("insert into supervisor.result select unnest(%s::bigint[]), '1', 'epoch', 'infinity'", [[own, joined]])
    db.execute("update supervisor.job_after set joined = true where parent = %s", [joined])
    assert delete_jobs(worker.conn, tags=MARK) == (2, 0)
    assert parent not in [job.id for job in list_jobs(worker.conn)]
    assert db.rows("select job_id from supervisor.result") == [(joined,)]


def test_only_an_erasure_deletes_signals_and_only_those_with_its_tags(db):
    conn = db.connect()
    signal(conn, MARK, MARK, tags=[MARK, "vip"])
    signal_many(conn, {"a": MARK, "b": MARK}, tags=[MARK])
    db.execute("select supervisor.signal('c', p_tags => %s)", [[MARK]])
    signal(conn, "untagged")
    signal(conn, "other", tags=["vip"])
    for narrower in ({"kind": "k"}, {"status": "done"}, {"dry_run": True}):
        delete_jobs(conn, tags=MARK, **narrower)
    assert db.value("select count(*) from supervisor.signal") == 6
    delete_jobs(conn, tags=MARK)
    assert db.rows("select name from supervisor.signal order by 1") == [("other",), ("untagged",)]
    assert marked(db) == set()


def test_signals_stay_while_a_job_is_skipped_and_still_reach_other_waiting_workflows(db):
    worker, other = Holder(db), enqueue(db.connect(), "k").id
    worker.wait(worker.claim().jobs[0], Wait("go", 1, 1, "signal", None, "go"))
    check_gates(db)
    add(db)
    [run] = worker.claim().jobs
    signal(worker.conn, "go", tags=[MARK])
    assert delete_jobs(worker.conn, tags=MARK) == (0, 1)
    assert "signal" in marked(db)
    worker.ack(run)
    assert (delete_jobs(worker.conn, tags=MARK), marked(db)) == ((1, 0), set())
    check_gates(db)
    assert worker.claim().ids == [other]


def test_a_signal_s_tags_are_checked(db):
    for tags in ("vip", ["a,b"]):
        with pytest.raises(InvalidJob, match="tags"):
            signal(db.connect(), "go", tags=tags)
    with pytest.raises(psycopg.errors.InvalidParameterValue, match="comma"):
        db.execute("select supervisor.signal('go', p_tags => array['a,b'])")


def test_the_command_line_names_the_signals_and_asks_even_if_no_job_matches(db, cli):
    assert cli("signal", "go", "--tag", MARK).code == 0
    assert "0 jobs, and 1 signal" in cli("jobs", "delete", "--tag", MARK, "--dry-run").out
    assert "--yes" in cli("jobs", "delete", "--tag", MARK).err
    deleted = cli("jobs", "delete", "--tag", MARK, "--yes", "--json")
    assert (deleted.document["signals"], marked(db)) == (1, set())
