"""`supervisor demo`: its figures, its exit code, and that nothing of it is left behind."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from itertools import count
from pathlib import Path
from typing import Final
from unittest.mock import Mock

import psycopg
import pytest

from supervisor.core.runtime import exit_codes
from supervisor.tools.demo import setup
from supervisor.tools.demo.figures import DemoReport
from supervisor.tools.demo.service_process import DemoFailed
from tests.support import proc, warm, without_linux
from tests.support.database import Database
from tests.support.packages import installed
from tests.support.servers import NEWEST
from tests.support.service import ROOT
from tests.support.sizes import within
from tests.support.waiting import wait_until

CLEAN: Final = {key: value for key, value in os.environ.items() if not key.startswith(("SUPERVISOR_", "PG", "COLUMNS"))}
DEADLINE_S: Final = 100.0

Start = Callable[..., "subprocess.Popen[str]"]


@pytest.fixture
def demo(db: Database, tmp_path: Path) -> Iterator[Start]:
    started: list[subprocess.Popen[str]] = []

    def start(*words: str, programs: Path | None = None, hooks: Path | None = None) -> subprocess.Popen[str]:
        env = {**CLEAN, "PYTHONPATH": "" if programs else str(ROOT), "SUPERVISOR_DATABASE_URL": db.conninfo}
        env |= {"PYTHONPATH": f"{ROOT}:{hooks}"} if hooks else {}
        python = programs / "python" if programs else sys.executable
        process = (subprocess.Popen if programs or hooks else warm.Popen)(
            [*without_linux.if_asked(), python, "-m", "supervisor", "demo", *words],
            cwd=tmp_path,  # from anywhere: the lab's handlers come with the package
            env=env, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, start_new_session=True,
        )  # fmt: skip
        started.append(process)
        return process

    # Tests in a shell's background ignore ^C, and what they start would too.
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    yield start
    signal.signal(signal.SIGINT, before)
    for process in started:
        with process:
            for one in services_of(db):
                proc.kill(one)
            process.kill()


def services_of(db: Database) -> list[int]:
    """The pids of the services that work on *db* in a demo's schema."""
    if db.value("select to_regclass('supervisor_demo.parent') is null"):
        return []
    try:
        return [row[0] for row in db.rows("select pid from supervisor_demo.parent")]
    except psycopg.errors.UndefinedTable:
        return []  # dropped meanwhile


def nothing_left(db: Database) -> None:
    assert db.value("select to_regnamespace('supervisor_demo') is null")
    db.wait_for("select count(*) from pg_stat_activity where datname = current_database() and application_name like"
                " 'pg-supervisor%%'", 0, params=[])  # fmt: skip


@pytest.mark.slow
def test_the_demo_reports_the_right_figures(db: Database, demo: Start, tmp_path: Path) -> None:
    """From a wheel, in a project with handlers of its own."""
    (tmp_path / "handlers").mkdir()
    (tmp_path / "handlers" / "lab.py").write_text("raise SystemExit('not for the demo')")
    process = demo("--json", programs=installed(tmp_path / "environment"))
    [pid] = wait_until(lambda: services_of(db), DEADLINE_S, "the service runs")
    # The lease is 400 ms. If it passes on a busy machine, jobs rightly run twice.
    with proc.preferred(pid), proc.preferred(db.server.pid):
        out, err = process.communicate(timeout=DEADLINE_S)
    document = json.loads(out)
    assert (process.returncode, document["ok"], document["failure"]) == (exit_codes.OK, True, None), err
    assert document["run"] == 1, err

    measured = {figure["key"]: figure["measured"] for figure in document["figures"]}

    exact = {
        "enqueued": 500, "done": 496, "dead": 4, "unfinished": 0, "handler_calls": 518,
        "flaky_done_at_2": 10, "broken_dead_at_3": 4, "broken_errors_kept": 4, "slow_attempts": 1, "slow_calls": 1,
        "killed_culprit": "done, 1, 1", "abandoned_held": 10, "abandoned_done": 10,
        "exit_code": 0, "finished": 4, "running": 0, "queued": 36, "stop_calls": 4,
    }  # fmt: skip
    assert {key: measured[key] for key in exact} == exact
    limits_s = {"enqueue_s": 2, "killed_back_s": 1, "killed_replaced_s": 1, "abandoned_back_s": 1.4, "exit_s": 1.5}
    assert {key: measured[key] for key, most_s in limits_s.items() if measured[key] > within(most_s, busy_s=5)} == {}
    assert measured["abandoned_kept_s"] >= 0.4
    assert {figure["step"] for figure in document["figures"]} == {1, 2, 3, 4, 5}
    assert "518" in err  # people who ask for JSON see the table all the same, on the other stream
    nothing_left(db)


@pytest.mark.other_versions
@pytest.mark.pg(NEWEST)
def test_the_demo_passes_on_the_newest_postgresql(db: Database, demo: Start) -> None:
    """Other tests run on this version only if it is installed. Otherwise the summary names this one as skipped."""
    process = demo("--json")
    [pid] = wait_until(lambda: services_of(db), DEADLINE_S, "the service runs")
    with proc.preferred(pid), proc.preferred(db.server.pid):
        out, err = process.communicate(timeout=DEADLINE_S)
    assert (process.returncode, json.loads(out)["ok"]) == (exit_codes.OK, True), err
    nothing_left(db)


@pytest.mark.slow
def test_slow_workers_do_not_fail_the_demo_and_it_ends_with_advice(demo: Start, tmp_path: Path) -> None:
    (tmp_path / "sitecustomize.py").write_text(
        "import os, time; os.register_at_fork(after_in_child=lambda: time.sleep(2))"
    )
    process = demo("--json", hooks=tmp_path)
    out, err = process.communicate(timeout=DEADLINE_S)
    assert process.returncode == exit_codes.OK, err
    assert {one["key"]: one["measured"] for one in json.loads(out)["figures"]}["killed_replaced_s"] >= 2
    assert err.splitlines()[-4] == "What to try next:"


@pytest.mark.slow
def test_a_wrong_count_fails_the_demo(demo: Start, tmp_path: Path) -> None:
    (tmp_path / "sitecustomize.py").write_text(
        "import sys\nif 'demo' in sys.argv:\n    from supervisor.tools.demo import setup\n    setup.CALLS += 1"
    )
    process = demo("--json", hooks=tmp_path)
    out, err = process.communicate(timeout=DEADLINE_S)
    assert process.returncode == exit_codes.FAILED, err
    assert "handler_calls" in [one["key"] for one in json.loads(out)["figures"] if not one["ok"]]


@pytest.mark.slow
def test_a_run_that_stalls_is_named_and_repeated(db: Database, demo: Start) -> None:
    process = demo("--json")
    wait_until(lambda: services_of(db), DEADLINE_S, "the service runs")
    slow_calls = "select count(*) from supervisor_demo.lab_call where kind = 'slow'"
    wait_until(lambda: db.value(slow_calls), DEADLINE_S, "the slow job runs")
    with db.connect() as other, other.transaction():
        other.execute("lock table supervisor_demo.session in share mode")  # no lease can be renewed
        db.wait_for("select count(*) from supervisor_demo.session where expires_at > now() - interval '2 s'", 0)
    out, err = process.communicate(timeout=DEADLINE_S)
    assert json.loads(out)["run"] > 1, err
    assert "a lease of 400 ms was not renewed in time. Starting run 2 of at most 3." in " ".join(err.split())
    nothing_left(db)


def test_a_service_that_ends_is_a_failure_with_its_reason(db: Database, demo: Start) -> None:
    process = demo("--json")
    [pid] = wait_until(lambda: services_of(db), DEADLINE_S, "the service runs")
    os.kill(pid, signal.SIGKILL)
    out, err = process.communicate(timeout=DEADLINE_S)
    document = json.loads(out)
    assert (process.returncode, document["ok"]) == (exit_codes.FAILED, False), err
    assert "the supervisor exited with code -9" in document["failure"]
    nothing_left(db)


@pytest.mark.slow
def test_an_interrupted_demo_leaves_nothing(db: Database, demo: Start) -> None:
    process = demo()
    [pid] = wait_until(lambda: services_of(db), DEADLINE_S, "the service runs")
    process.send_signal(signal.SIGINT)
    _, err = process.communicate(timeout=DEADLINE_S)
    assert process.returncode == 130
    assert "Traceback" not in err
    assert not proc.in_session(pid)
    nothing_left(db)


@pytest.mark.slow
def test_a_schema_that_is_not_a_demos_is_left_alone(db: Database, demo: Start) -> None:
    db.execute("create schema supervisor_demo")
    db.execute("create table supervisor_demo.accounts ()")
    process = demo()
    _, err = process.communicate(timeout=DEADLINE_S)
    assert process.returncode == exit_codes.FAILED
    assert "not a demo's" in err
    assert db.value("select to_regclass('supervisor_demo.accounts') is not null")


@pytest.mark.slow
def test_two_demos_do_not_interfere(db: Database, demo: Start) -> None:
    with db.connect() as other:
        other.execute("select pg_advisory_lock(hashtextextended('pg-supervisor demo', 0))")
        process = demo()
        _, err = process.communicate(timeout=DEADLINE_S)
    assert process.returncode == exit_codes.FAILED
    assert "another `supervisor demo`" in err


@pytest.mark.slow
def test_slow_jobs_are_a_hang_only_if_none_ends(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(setup, "time", Mock(monotonic=count(step=20).__next__))
    db, service = Mock(), Mock(exit_code=None, stalled=False, renewed_late=False)
    waiting = setup.Setup(db, service, Mock(), DemoReport())
    db.count_unfinished.side_effect = [3, 2, 2, 1, 1, 0]
    waiting.wait_until_finished([1, 2, 3], "they end")
    db.count_unfinished.side_effect = [2, 2, 2]
    with pytest.raises(DemoFailed, match="timed out after 30 s waiting until they end"):
        waiting.wait_until_finished([1, 2, 3], "they end")
    assert not service.stalled

    db.count_unfinished.side_effect, service.renewed_late = [2, 1], True
    with pytest.raises(DemoFailed):
        waiting.wait_until_finished([1, 2, 3], "they end")
    assert service.stalled  # so the demo runs again, with a longer lease


@pytest.mark.slow
def test_one_wrong_figure_is_a_wrong_report() -> None:
    right, wrong = DemoReport(), DemoReport()
    for report in (right, wrong):
        report.expect_equal(2, "done", "jobs done", 496, 496)
        report.add_duration(4, "back", "back", 500.0, min_s=0.4)
    wrong.add_duration(4, "early", "early", 0.39, min_s=0.4)
    wrong.add_duration(4, "never", "never", None)
    assert [figure.ok for figure in wrong.figures] == [True, True, False, False]
    assert (right.document()["ok"], wrong.document()["ok"]) == (True, False)
