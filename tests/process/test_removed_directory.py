"""A supervisor goes on if a deploy removes its working directory."""

from pathlib import Path

from tests.process.apart import pids, start, wait_started, wait_status
from tests.support.jobs import enqueue
from tests.support.service import ROOT


def test_processes_still_start_and_no_job_is_blamed(db, service, tmp_path):
    (home := tmp_path / "release").mkdir()
    supervisor = start(service, root=home, env={"PYTHONPATH": str(ROOT)})

    home.rmdir()
    wait_status(db, enqueue(db, "a.fragile") + enqueue(db, "a.alone"), "done")
    home.mkdir()
    wait_started(db, later := enqueue(db, "a.warm", {"how": "wait", "file": str(tmp_path / "end")}))

    assert Path(f"/proc/{pids(db, later)[0]}/cwd").readlink() == home
    assert supervisor.wait_event("directory.removed")["directory"] == str(home)
    assert supervisor.events("job.changed_directory") == []
