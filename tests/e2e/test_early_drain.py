"""`supervisor drain` signals before it imports any library, but only the supervisor that it was asked to drain."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from supervisor.service.parent.reporting.runfile import RunFile


@pytest.mark.parametrize(
    ("words", "is_meant"),
    [
        ("", True),
        ("--wait", True),
        ("--wait --timeout=5 --json --pid {pid} --database eu", True),
        ("--help", False),
        ("--pid 1", False),
        ("--database us", False),
        ("--timeout soon", False),
        ("--env-file other.env", False),
        ("--run-dir elsewhere", False),
    ],
)
def test_the_signal_needs_no_library(tmp_path, words, is_meant):
    for library in ("psycopg", "pydantic", "typer", "structlog", "asyncio"):
        (tmp_path / f"{library}.py").write_text("import os; os._exit(42)")
    RunFile(tmp_path).write(state="running", database="eu")
    received = []
    before = signal.signal(signal.SIGUSR1, lambda *_: received.append(True))
    try:
        command = [Path(sys.executable).with_name("supervisor"), "drain", *words.format(pid=os.getpid()).split()]
        done = subprocess.run(command, env={"PYTHONPATH": tmp_path, "SUPERVISOR_RUN_DIR": tmp_path}, check=False)
    finally:
        signal.signal(signal.SIGUSR1, before)
    assert (done.returncode, bool(received)) == (42, is_meant)
