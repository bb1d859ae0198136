"""Whether a supervisor and all its workers are gone. In doubt, the answer is no."""

import json
import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from supervisor.service.wire import lifeline
from supervisor.service.wire.lifeline import Lifeline, file_system, hold_lock
from tests.support.waiting import wait_until

PARENT = """
import os, sys, time
from pathlib import Path
from supervisor.service.wire.lifeline import Lifeline, hold_lock
line = Lifeline(Path(sys.argv[1]), 7)
worker = os.fork()
if not worker:
    os.close(line._own_fd)
    hold_lock(Path(sys.argv[1]), 7)
    os.write(1, b"%d\\n" % os.getpid())
time.sleep(60)
"""


def test_a_supervisor_is_gone_when_its_last_worker_is(tmp_path: Path) -> None:
    assert file_system(tmp_path), "the kernel tells it"
    with subprocess.Popen([sys.executable, "-c", PARENT, str(tmp_path)], stdout=subprocess.PIPE, text=True) as parent:
        assert parent.stdout is not None
        worker = int(parent.stdout.readline())
        other = Lifeline(tmp_path, 8)
        assert other.dead_supervisor_ids() == []
        parent.kill()
        parent.wait(10)
        assert other.dead_supervisor_ids() == [], "its worker lives"
        os.kill(worker, signal.SIGKILL)
        wait_until(lambda: other.dead_supervisor_ids() == [7], 10, "the last one is gone")
    with pytest.raises(OSError, match="unavailable"):
        hold_lock(tmp_path, 7)  # a worker that was forked just before: it must open no session now
    assert Lifeline(tmp_path, 9).dead_supervisor_ids() == [], "one supervisor at a time closes its sessions"
    other.forget([7])
    assert not (tmp_path / "lifeline-7").exists()
    hold_lock(tmp_path, 7)  # later there is nothing to hold, and nothing that could be closed by mistake


def left_by(place: Path, parent: int) -> Path:
    """The file of a supervisor that was killed."""
    line = Lifeline(place, parent)
    assert line._own_fd is not None
    os.close(line._own_fd)
    return place / f"lifeline-{parent}"


@pytest.mark.parametrize("doubt", ["copied", "another start", "a network", "nonsense"])
def test_in_doubt_the_lease_decides(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, doubt: str) -> None:
    left = left_by(tmp_path, 7)
    place = tmp_path
    if doubt == "copied":
        place = tmp_path / "copy"
        place.mkdir()
        shutil.copy2(left, place)
    elif doubt == "another start":
        left.write_text(json.dumps({**json.loads(left.read_text()), "boot": "another"}))
    elif doubt == "a network":
        monkeypatch.setattr(lifeline, "file_system", lambda _: "nfs4")
    else:
        left.write_text("{")
    assert Lifeline(place, 8).dead_supervisor_ids() == []


def test_a_supervisor_that_ends_in_order_leaves_nothing(tmp_path: Path) -> None:
    left_by(tmp_path, 7)
    line = Lifeline(tmp_path, 8)
    assert line.dead_supervisor_ids() == [7]
    line.remove()
    assert [path.name for path in tmp_path.iterdir()] == ["lifeline-7"], "the next one closes those sessions"
    assert Lifeline(tmp_path, 9).dead_supervisor_ids() == [7]
