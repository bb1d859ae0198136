"""Every write for a run checks its session and its token, and a lost lease comes back only to its own run."""

import psycopg
import pytest

from supervisor.core.db.queries.last_statement import send_last_sync
from supervisor.core.db.queries.run_ends import ack_statement
from supervisor.core.db.statements import statement
from supervisor.core.model.claims import Ack
from tests.db.shared import shares_db
from tests.support.queue import Holder, close_session, enqueue, expire, reap, settle, stored, sweep, work

pytestmark = shares_db


def in_transaction(result):
    def write(conn, session, run):
        last = ack_statement(session, [(Ack(run.id, run.token, 0.1, run.tid), result, 60.0)], 1)
        return send_last_sync(conn, "supervisor", last)

    return write


def asking(call):
    def write(conn, session, run):
        given = {"session": session, "ids": [run.id], "tokens": [run.token]}
        return bool(conn.execute(call, given).fetchone()[0])

    return write


RUNS = "%(session)s, %(ids)s::bigint[], %(tokens)s::bigint[]"
WRITES = {
    "ack": lambda conn, session, run: work(conn, session, 0, acks=[run]).acked,
    "ack_by_id": lambda conn, session, run: work(conn, session, 0, acks=[run._replace(tid="")]).acked,
    "ack_without_history": lambda conn, session, run: work(conn, session, 0, acks=[run], keep=0).acked,
    "failure": lambda conn, session, run: settle(conn, session, [run], "failed"),
    "unavailable_dependency": lambda conn, session, run: settle(conn, session, [run], "held"),
    "transaction": in_transaction(None),
    "transaction_with_result": in_transaction("1"),
    "progress": asking(f"select supervisor.say_progress({RUNS}, '{{0.5}}', '{{half}}')"),
    "step": asking(f"select supervisor.lock_runs({RUNS}, '{{false}}')"),
}


@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
def test_only_the_latest_run_of_a_job_can_write_and_only_in_its_own_session(db, write):
    [job], holder = enqueue(db.connect()), Holder(db)
    [first] = holder.claim().jobs
    holder.settle(first, "released")
    [second] = holder.claim().jobs
    before = stored(db, job)
    assert not write(holder.conn, holder.session, first._replace(tid=second.tid))
    assert not write(holder.conn, Holder(db).session, second)
    assert stored(db, job) == before
    assert write(holder.conn, holder.session, second)


@pytest.mark.parametrize("result", [None, "1"])
def test_the_transaction_of_a_reaped_session_is_refused_even_before_its_job_is_swept(db, result):
    [job], holder = enqueue(db.connect()), Holder(db)
    [run] = holder.claim().jobs
    expire(db, holder.session)
    reap(holder.conn)
    assert not in_transaction(result)(holder.conn, holder.session, run)
    assert stored(db, job)["status"] == "running"


def test_a_session_is_reaped_only_if_it_had_expired_at_the_check_or_its_supervisor_is_gone(db):
    """The reaper may have been suspended since the check, together with the supervisor that would have renewed."""
    late, dead, other = Holder(db), Holder(db), Holder(db)
    db.execute("update supervisor.session set parent = 7 where id = %s", [dead.session])
    checked_at = db.value("select supervisor.look()")
    db.execute("update supervisor.session set expires_at = clock_timestamp() where id = %s", [late.session])
    found = other.conn.execute(statement("reap", "supervisor"), {"at": checked_at, "gone": "{7}", "living": "{}"})
    assert [row[0] for row in found] == [dead.session]


@pytest.mark.parametrize("how", ["settle", "sweep", "cancel"])
def test_a_transaction_that_may_delete_a_job_makes_others_skip_it(db, how):
    """With a weaker lock, `for key share skip locked` would not skip the row, and would wait if it were deleted."""
    [job], holder, conn = enqueue(db.connect()), Holder(db), db.connect(autocommit=False)
    [run] = holder.claim().jobs
    if how == "settle":
        assert settle(conn, holder.session, [run], "failed")
    elif how == "sweep":
        close_session(holder.conn, holder.session)
        assert sweep(conn)
    else:
        conn.execute("select supervisor.cancel_job(%s)", [[job]])
    assert db.rows("select id from supervisor.job for key share skip locked") == []


# ---- a task that runs at most once has kept running


def reclaim(holder, run):
    given = [holder.session, [run.id], [run.token]]
    return [row[0] for row in holder.conn.execute("select supervisor.reclaim(%s, %s::int8[], %s::int8[])", given)]


def lost_run(db, **options):
    enqueue(db.connect(), **options)
    lost = Holder(db)
    [run] = lost.claim().jobs
    expire(db, lost.session)
    reap(lost.conn)
    return run


@pytest.mark.parametrize(
    ("max_crashes", "swept"), [(0, True), (3, True), (3, False)], ids=["dead", "queued", "running"]
)
def test_a_reclaimed_job_runs_with_its_token_and_without_the_crash(db, max_crashes, swept):
    run, holder = lost_run(db, max_crashes=max_crashes), Holder(db)
    if swept:
        assert sweep(holder.conn).keys() == {run.id}
    assert reclaim(holder, run._replace(token=run.token + 1)) == []
    assert reclaim(holder, run) == [run.id]
    assert holder.ack(run._replace(tid="")).acked == 1
    assert db.rows("select status, attempts, crashes from supervisor.jobs") == [("done", 1, 0)]


def test_a_job_is_not_reclaimed_after_an_ordinary_failure_or_by_a_closed_session(db):
    enqueue(db.connect())
    holder = Holder(db)
    [run] = holder.claim().jobs
    holder.settle(run, "failed", error="E")
    assert reclaim(holder, run) == []
    close_session(holder.conn, holder.session)
    with pytest.raises(psycopg.Error, match="is closed"):
        reclaim(holder, run)
