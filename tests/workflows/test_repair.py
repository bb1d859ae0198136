"""What `retry` and `answer` do to a job's journal."""

import psycopg
import pytest

from supervisor import answer_step, retry_jobs
from supervisor.errors import InvalidJob
from tests.support.failed_jobs import ORIGIN, dead_with


def journal(db, job_id, columns="state, again"):
    rows = db.rows(f"select name, {columns} from supervisor.step where job_id = %s", [job_id])
    return {name: tuple(rest) for name, *rest in rows}


def kill(db, job_id):
    db.execute("select supervisor.bury(%s, 'dead', 'step')", [job_id])


@pytest.fixture
def conn(db):
    with psycopg.connect(db.conninfo, autocommit=True) as opened:
        yield opened


def test_a_retry_forgets_nothing_that_was_handled(db, conn):
    job_id = dead_with(
        db,
        {"name": "caught", "state": "failed", "failures": 3, "seen": 11},
        {"name": "timed out", "kind": "signal", "state": "failed", "seen": 21},
        {"name": "children", "kind": "jobs", "state": "failed", "jobs": [99], "seen": 31},
        {"name": "fatal", "kind": "signal", "state": "failed", "again": "retry", "failures": 1},
        {"name": "last", "state": "failed", "again": "next", "failures": 2},
        {"name": "doubted", "state": "begun", "failures": 2},
    )
    assert retry_jobs(conn, job_id).retried == 1
    assert journal(db, job_id, "state, again, failures") == {
        "caught": ("failed", None, 3),
        "timed out": ("failed", None, 0),
        "children": ("failed", None, 0),
        "fatal": ("failed", "next", 0),
        "last": ("failed", "next", 0),
        "doubted": ("begun", None, 0),
    }


def test_a_retry_reopens_only_the_last_failed_waits_of_the_previous_release(db, conn):
    late = "2026-01-01 00:01:00+00"
    steps = [
        {"name": "handled", "kind": "signal", "state": "failed"},
        {"name": "handled jobs", "kind": "jobs", "state": "failed", "jobs": [98]},
        {"name": "signal", "kind": "signal", "state": "failed", "ended_at": late},
        {"name": "jobs", "kind": "jobs", "state": "failed", "jobs": [99], "ended_at": late},
        {"name": "beside them", "state": "done"},
    ]
    job_id = dead_with(db, *(step | {"origin": None} for step in steps))
    retry_jobs(conn, job_id)
    assert journal(db, job_id, "state") == {
        "handled": ("failed",),
        "handled jobs": ("failed",),
        "jobs": ("waiting",),
        "beside them": ("done",),
    }


@pytest.mark.parametrize("again", [False, True])
@pytest.mark.parametrize(
    "step",
    [
        {"state": "begun", "until": "2999-01-01"},
        {"state": "begun", "again": "answer"},
        {"state": "failed", "again": "retry", "value": {"type": "KeyError"}, "seen": 11},
        {"state": "failed", "kind": "transaction", "seen": 11},
        {"state": "done", "again": "answer", "value": 1, "seen": 11},
        {"state": "done", "again": "answered", "value": 1, "seen": 11},
    ],
    ids=lambda step: "-".join(str(step.get(name)) for name in ("state", "again")),
)
def test_an_answer_keeps_the_origin_of_its_step(db, conn, step, again):
    job_id = dead_with(db, {"name": "pay", **step})
    assert answer_step(conn, job_id, "pay", again=True) if again else answer_step(conn, job_id, "pay", "81")
    expected = ("failed", "next", None) if again else ("done", "answered", "81")
    assert journal(db, job_id, "state, again, value, seen, until, origin") == {"pay": (*expected, None, None, ORIGIN)}


@pytest.mark.parametrize("origin", [ORIGIN, None])
def test_an_answer_can_be_corrected_until_the_job_has_acted_on_it(db, conn, origin):
    job_id = dead_with(db, {"name": "pay", "state": "begun", "origin": origin}, {"name": "beside", "state": "done"})
    for value in (81, "81"):
        assert answer_step(conn, job_id, "pay", value)
        db.execute("update supervisor.step set seen = 30 where name = 'pay' and origin is not null")
        kill(db, job_id)
    add = "insert into supervisor.step (job_id, name, number, place, kind, state) values (%s, %s, 1, %s, %s, 'done')"
    db.execute(add, [job_id, "task", 31, "branch"])
    assert answer_step(conn, job_id, "pay", "82")
    db.execute("update supervisor.step set seen = 32 where name = 'pay' and origin is not null")
    kill(db, job_id)
    db.execute(add, [job_id, "ship", 33, "step"])
    with pytest.raises(InvalidJob, match=f"jobs retry {job_id} --dry-run --from"):
        answer_step(conn, job_id, "pay", "83")
    assert journal(db, job_id, "value")["pay"] == ("82",)


def test_a_refusal_names_the_steps_that_can_be_answered(db, conn):
    job_id = dead_with(
        db,
        {"name": "fine", "state": "done"},
        {"name": "task", "kind": "branch", "state": "done"},
        {"name": "wait", "kind": "signal", "state": "failed"},
        {"name": "broken", "state": "failed"},
        {"name": "huge", "state": "begun", "again": "answer"},
    )
    for name in ("fine", "task", "wait", "typo"):
        with pytest.raises(InvalidJob, match=f"no step '{name}' that can be answered, only broken, huge$"):
            answer_step(conn, job_id, name, 1)
    with pytest.raises(InvalidJob, match=r"no step 'task', only fine, wait, broken, huge$"):
        retry_jobs(conn, job_id, from_step="task")


def test_removing_a_compensated_step_reads_the_journal_once(db):
    read = "select pg_stat_get_xact_tuples_returned('supervisor.step_pkey'::regclass)"
    with db.connect(autocommit=False) as conn:
        conn.execute("""
            insert into supervisor.step (job_id, name, number, place, kind, state)
            select 1, 'call', n, n, 'step', 'done' from generate_series(1, 500) n""")
        conn.execute("set local enable_seqscan = off")
        [(before,)] = conn.execute(read)
        conn.execute("select supervisor.leave_steps(1, '{500}', 2)")
        [(after,)] = conn.execute(read)
        assert conn.execute("select number from supervisor.past_step").fetchall() == [(500,)]
        conn.rollback()
    assert after - before == 500
