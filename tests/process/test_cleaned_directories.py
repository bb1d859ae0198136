"""A supervisor drains and exits with an error if a cleanup has removed what it needs to start workers."""

import shutil
from pathlib import Path

import pytest

from supervisor.core.runtime import exit_codes
from tests.process.apart import start, wait_started
from tests.support import proc
from tests.support.jobs import enqueue, job


def test_without_the_fork_servers_socket_running_jobs_finish_and_none_is_charged(db, service, tmp_path):
    supervisor = start(service, run_dir=tmp_path / "run")
    wait_started(db, running := enqueue(db, "a.warm", {"how": "wait", "file": str(tmp_path / "end")}))
    sockets = [path for path in Path(supervisor.env["TMPDIR"]).rglob("*") if path.is_socket()]
    if not sockets:
        pytest.skip("this system has no fork server, or its socket is not a file")
    for path in sockets:
        path.unlink()

    [waiting] = enqueue(db, "a.alone")
    assert "the fork server's socket has been removed" in supervisor.wait_event("supervisor.failed")["reason"]
    (tmp_path / "end").touch()

    assert supervisor.wait_exit() == exit_codes.SOFTWARE
    assert (job(db, running[0])["status"], job(db, waiting)["status"]) == ("done", "queued")
    assert job(db, waiting)["attempts"] == 0


def test_without_its_run_directory_the_supervisor_exits_when_it_needs_a_worker(db, service, tmp_path):
    supervisor = start(service, run_dir=tmp_path / "run")
    shutil.rmtree(tmp_path / "run")
    proc.kill(supervisor.wait_workers(1)[0])
    assert supervisor.wait_exit() == exit_codes.SOFTWARE
    assert "SUPERVISOR_RUN_DIR" in supervisor.wait_event("supervisor.stopped")["reason"]
