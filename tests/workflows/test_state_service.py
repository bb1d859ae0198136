"""A supervisor stores a workflow's state within a second, and no kill or rollback makes it go back or get stuck."""

import os
import signal as signals

from supervisor import enqueue, get_job, result_of, signal
from tests.support.logins import OWNER
from tests.support.service import Service
from tests.upgrade.releases import previous
from tests.workflows.state_handlers import record_writes, written

HANDLERS = "tests.workflows.state_handlers"


def test_a_replay_after_a_kill_shows_no_older_state_or_progress(db, service, tmp_path):
    conn, gate = db.connect(), tmp_path / "gate"
    record_writes(conn)
    running = service(handlers=HANDLERS, processes=1, retry_base_s=0.05)
    for kind in ("state.busy", "state.busy_sync"):
        conn.execute("truncate writes")
        job_id = enqueue(conn, kind, {"gate": str(gate)}).id
        db.wait_for("select workflow_state from supervisor.job where id = %s", 10, 30, params=[job_id])
        os.kill(running.worker_pids()[0], signals.SIGKILL)
        gate.touch()
        db.wait_for("select waits_for from supervisor.jobs where id = %s", "signal", 30, params=[job_id])
        assert get_job(conn, job_id).progress == 10 / 64
        for column in ("state", "progress"):
            assert written(conn, column) == sorted(written(conn, column))
        gate.unlink()


def test_a_step_that_repeats_its_progress_does_not_look_stuck(db, service, tmp_path):
    enqueue(db.connect(), "state.heartbeat", {"gate": str(tmp_path / "gate")})
    service(handlers=HANDLERS, processes=1)
    db.wait_for("select progress_at is not null from supervisor.job", True, 30)

    first = db.value("select progress_at from supervisor.job")

    db.wait_for("select progress_at > %s from supervisor.job", True, 30, params=[first])
    (tmp_path / "gate").touch()


def test_the_published_release_finishes_a_waiting_workflow_that_has_a_state(db, service):
    conn = db.connect()
    job_id = enqueue(conn, "state.order").id
    running = service(handlers=HANDLERS, processes=1)
    db.wait_for("select waits_for from supervisor.jobs", "signal", 30)
    assert (running.stop(), get_job(conn, job_id).state) == (0, 2)

    with Service(db, handlers=HANDLERS, root=previous().root, roles=OWNER, processes=1):
        signal(conn, "go")
        assert result_of(conn, job_id, timeout=60) == 4
    assert get_job(conn, job_id).state == 2
