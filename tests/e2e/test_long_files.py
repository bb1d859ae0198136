"""`enqueue --lines` needs little memory for a long file, shows its progress, and says what a failure has left.

At full size, the first test enqueues a million lines, and prints its times and the peaks of memory.
"""

import re
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest

from tests.support.database import Database
from tests.support.logins import as_documented
from tests.support.service import ROOT
from tests.support.sizes import FULL
from tests.support.terminal import CTRL_C, Terminal
from tests.support.waiting import wait_until

SESSION = "from pg_stat_activity where datname = current_database() and application_name like '%supervisor command%'"


def command(folder: Path, lines: int) -> list[str]:
    with (folder / "users.jsonl").open("w") as file:
        file.writelines(f'{{"user_id": {n}, "email": "user{n}@customers.example.com"}}\n' for n in range(lines))
    return ["enqueue", "email.welcome", "--lines", file.name, "--unique-key", "welcome:{user_id}"]


def megabytes(pid: int, field: str) -> int:
    with suppress(FileNotFoundError, ProcessLookupError, IndexError):  # the process has ended
        return int(Path(f"/proc/{pid}/status").read_text().partition(f"{field}:")[2].split()[0]) // 1024
    return 0


@pytest.mark.timeout(900)
@pytest.mark.parametrize("lines", [100_000, 1_000_000] if FULL else [50_000])
def test_memory_is_bounded(db: Database, tmp_path: Path, report: Callable[[str], None], lines: int) -> None:
    words = command(tmp_path, lines)
    env = as_documented({"SUPERVISOR_DATABASE_URL": db.conninfo}, words)
    backend, own, started = 0, 0, time.monotonic()
    with subprocess.Popen([sys.executable, "-m", "supervisor", *words], cwd=ROOT, env=env) as process:
        while process.poll() is None:
            own = max(own, megabytes(process.pid, "VmHWM"))
            backend = max([backend, *(megabytes(pid, "RssAnon") for (pid,) in db.rows(f"select pid {SESSION}"))])
            time.sleep(0.05)
    report(f"{lines:,} lines: {time.monotonic() - started:.1f} s, backend {backend} MB, command {own} MB")
    assert process.returncode == 0
    assert db.value("select count(*) from supervisor.job where unique_key = 'welcome:' || id - 1") == lines
    assert 0 < backend < 100
    assert 0 < own < 300


@pytest.mark.parametrize(("end", "code"), [("ctrl-c", 130), ("terminate", 69), ("cancel", 1)])
def test_a_failure_in_a_later_part_is_reported_and_leaves_no_job(
    db: Database, tmp_path: Path, end: str, code: int
) -> None:
    env = {"SUPERVISOR_DATABASE_URL": db.conninfo, "SUPERVISOR_STATEMENT_TIMEOUT_S": "150"}
    with db.connect(autocommit=False) as holder:
        holder.execute("select supervisor.enqueue('k', unique_key => 'welcome:999')")
        with Terminal(command(tmp_path, 6000), tmp_path, env) as terminal:
            wait_until(lambda: re.search(r"enqueueing.* [1-5]\d{3}/6000", terminal.text), 60, "a part was sent")
            db.wait_for(f"select count(*) {SESSION} and wait_event_type = 'Lock'", 1)
            if end == "ctrl-c":
                terminal.type(CTRL_C)
            else:
                db.execute(f"select pg_{end}_backend(pid) {SESSION}")
            assert terminal.ends() == code
            assert terminal.text.rstrip().endswith("No job was enqueued")
            assert "--limit" not in terminal.text
        holder.rollback()
    assert db.value("select count(*) from supervisor.job") == 0


def test_an_endless_line_is_refused_before_it_fills_the_memory(db: Database) -> None:
    words = [sys.executable, "-m", "supervisor", "enqueue", "k", "--lines", "-"]
    env, written = {"SUPERVISOR_DATABASE_URL": db.conninfo}, 0
    with subprocess.Popen(
        words, cwd=ROOT, env=env, stdin=subprocess.PIPE, stderr=subprocess.PIPE, bufsize=0
    ) as process:
        process.stdin.write(b"{}\n")
        with suppress(BrokenPipeError):
            while written < 100 * 2**20:
                written += process.stdin.write(b"x" * 2**20)
        _, said = process.communicate()
    assert written < 60 * 2**20
    assert b"line 2: payload: is far above the limit of 16 MiB" in said
