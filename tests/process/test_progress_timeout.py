"""A time limit that progress renews."""

import pytest

from supervisor import NewJob, enqueue, enqueue_many
from supervisor.testing import run
from tests.support.progress_handlers import (
    LIMIT_S,
    import_in_thread,
    import_on_loop,
    in_thread,
    on_loop,
    retrying,
    together,
)

STALLED = f"no call of job.progress() for {LIMIT_S} s"


def test_a_run_lasts_while_it_reports_progress_and_no_longer(db, service):
    conn, stalls = db.connect(), {"seconds": 0.5, "then": "stall"}
    plain = in_thread.at(progress_timeout=LIMIT_S)
    done = [on_loop.enqueue(conn, 5), plain.enqueue(conn, 5), *together.enqueue_many(conn, [{"seconds": 5}] * 3)]
    stalled = [
        on_loop.enqueue(conn, **stalls),
        enqueue(conn, in_thread.kind, stalls, progress_timeout=LIMIT_S, max_attempts=1, unique_key="u"),
        *enqueue_many(conn, [NewJob(in_thread.kind, stalls, progress_timeout=LIMIT_S, max_attempts=1)] * 2),
    ]
    endless = on_loop.at(timeout=3).enqueue(conn, 3600)
    running = service(handlers="tests.support.progress_handlers", processes=1, concurrency=20)
    db.wait_for("select count(*) from supervisor.job", 0, 60)
    ends = dict(db.rows("select id, coalesce(last_error, status) from supervisor.jobs"))
    assert {ends[job.id] for job in done} == {"done"}
    assert all(STALLED in ends[job.id] for job in stalled), ends
    assert "still running after 3 s" in ends[endless.id]
    assert not running.events("job.killed")

    deaf = db.value(
        "select id from supervisor.enqueue('progress.plain', %s, progress_timeout => '0.2s')",
        ['{"seconds": 0, "then": "ignore"}'],
    )
    running.wait_event("job.killed", 60, job_id=deaf)


@pytest.mark.parametrize("handler", [on_loop, in_thread], ids=["async", "plain"])
def test_the_limit_applies_in_tests_too(handler):
    assert run(handler.at(progress_timeout=LIMIT_S), LIMIT_S + 0.3).status == "done"
    assert "job.progress() for 0.1 s" in run(handler.at(progress_timeout=0.1), 0, "stall").error


def test_waits_for_a_connection_and_for_the_next_attempt_of_a_step_do_not_count(db, service):
    conn = db.connect()
    done = [one.enqueue(conn, seconds) for seconds in (LIMIT_S + 1, 0.1) for one in (import_in_thread, import_on_loop)]
    done.append(retrying.enqueue(conn))
    stalled = import_on_loop.enqueue(conn, 0, "stall")
    running = service(handlers="tests.support.progress_handlers", processes=1, pool_size=1)
    db.wait_for("select count(*) from supervisor.job", 0, 50)
    ends = dict(db.rows("select id, coalesce(last_error, status) from supervisor.jobs"))
    assert {ends[job.id] for job in done} == {"done"}
    assert STALLED in ends[stalled.id]
    assert not running.events("job.killed")
