"""A marker that was written through every feature is in no table after a delete by tag."""

import pytest

from supervisor import NewJob, cancel_jobs, delete_jobs, enqueue, remove_signal, send, send_or_start, signal
from tests.support.erasure import MARK, let_days_pass, marked, rows_with

OTHER = "bob@example.org"
ENDS = ("done", "dead", "need", "jobs")
_STATES = """
select array[count(*) filter (where status = 'done'), count(*) filter (where status = 'dead'),
             count(waits_for), count(*)] from supervisor.jobs
"""


@pytest.mark.parametrize("tagged", [True, False], ids=["now", "as 0.3.0 has left it"])
def test_nothing_of_a_customer_stays(db, service, tagged):
    conn = db.connect()
    with conn.transaction():
        for mark in (MARK, OTHER):
            signal(conn, mark, mark)
            for end in ENDS:
                keys = dict.fromkeys(("unique_key", "ordering_key", "concurrency_key", "fair_key"), mark + end)
                job = NewJob(
                    "erased.order", {"mark": mark, "end": end}, headers={"to": mark}, tags=[mark], max_attempts=1,
                    concurrency_limit=1, unique_for=3600, finish_within=7200, **keys,
                )  # fmt: skip
                for topic in (mark, "never received"):
                    send_or_start(conn, job, topic, mark)
    running = service(handlers="tests.support.erased_handlers", processes=1, keep_payload=True)
    db.wait_for(_STATES, [20, 2, 4, 28], 60)
    running.stop()
    assert marked(db) >= {
        "job", "dead_letter", "history", "failed_job", "result", "run_log", "step", "past_step", "gated", "signal",
        "message", "stream_part", "stream_event", "unique_hold",
    }  # fmt: skip
    for table in () if tagged else ("job", "history"):
        db.execute(f"update supervisor.{table} set tags = null where kind <> 'erased.order'")
    others = db.rows("select * from supervisor.jobs j where strpos(j::text, %s) > 0 order by id", [OTHER])

    assert delete_jobs(conn, tags=MARK) == (14, 2)
    assert db.rows("select kind from supervisor.jobs where %s = any (tags)", [MARK]) == [("erased.undo",)] * 2
    assert cancel_jobs(conn, kind="erased.undo", tags=MARK).cancelled == 2
    assert delete_jobs(conn, tags=MARK) == (2, 0)
    assert remove_signal(conn, MARK)

    assert marked(db) == set()
    assert db.rows("select * from supervisor.jobs order by id") == others


@pytest.mark.parametrize(("day", "history_days"), [(0, 7), (9, 7), (29, 7), (0, 0)])
def test_no_marker_of_a_tenant_s_trees_stays_whenever_it_is_erased(db, service, day, history_days):
    conn = db.connect()
    with conn.transaction():
        for mark in (MARK, OTHER):
            signal(conn, mark, mark, tags=[mark])
            for fails in (False, True):
                job_id = enqueue(
                    conn, "erased.batch", {"mark": mark, "fails": fails}, tags=[mark], fair_key=mark, max_attempts=1
                ).id
                for topic in (mark, "never received"):
                    send(conn, job_id, topic, mark)
    running = service(
        handlers="tests.support.erased_handlers", processes=1, keep_history_days=history_days, keep_log_days=30
    )
    db.wait_for("select count(*)::int from supervisor.job", 0, 60)
    running.stop()
    let_days_pass(db, day)
    assert marked(db) >= {"dead_letter", "result", "run_log", "signal", "unique_hold", "step", "message"}
    assert ("history" in marked(db)) == (day < history_days)
    others = rows_with(db, OTHER)

    assert delete_jobs(conn, tags=MARK, dry_run=True) == delete_jobs(conn, tags=MARK)

    assert rows_with(db, MARK) == []
    assert rows_with(db, OTHER) == others
