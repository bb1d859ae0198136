"""A supervisor imports little before its first job, and imports the handlers only after the schema check."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from supervisor.core.runtime import exit_codes
from supervisor.core.runtime.this_command import starts_workers
from tests.support import packages, proc
from tests.support.database import Database
from tests.support.service import ROOT, Service
from tests.support.waiting import wait_until

RECORDING = """
import json, os, pathlib
from supervisor import handler

seen = {"pid": os.getpid(), "stdin": os.readlink("/proc/self/fd/0"), "environment": dict(os.environ)}
pathlib.Path(__file__).with_name("imported.json").write_text(json.dumps(seen))

@handler("recording.nothing")
async def nothing() -> None: ...
"""


def recording(db: Database, folder: Path, *arguments: str, **settings: object) -> Service:
    """A service whose handlers record their import. Its processes are new interpreters, not forks of a template."""
    (folder / "recording.py").write_text(RECORDING)
    env = {"PYTHONPATH": f"{ROOT}{os.pathsep}{folder}", "WATCHDOG_PID": "1"}
    return Service(db, handlers="recording", env=env, under=["env"], arguments=arguments, processes=1, **settings)


def fork_servers(one: Service) -> list[int]:
    return [child.pid for child in proc.children(one.parent_pid) if "forkserver" in proc.command_line(child.pid)]


@contextmanager
def held_at_schema_check(db: Database, one: Service) -> Iterator[None]:
    """Start *one*, and yield while the parent cannot read the schema's version."""
    with db.connect() as conn, conn.transaction():
        conn.execute("lock table supervisor.migration")
        one.start()
        one.wait_event("supervisor.starting", 60)
        yield


@pytest.fixture
def unstarted(db: Database, tmp_path: Path) -> Iterator[Service]:
    one = recording(db, tmp_path)
    yield one
    one.close()


def test_the_fork_server_imports_the_handlers_after_the_schema_check(db, unstarted, tmp_path):
    with held_at_schema_check(db, unstarted):
        assert not (tmp_path / "imported.json").exists()
    unstarted.wait_ready()

    assert [json.loads((tmp_path / "imported.json").read_text())["pid"]] == fork_servers(unstarted)
    assert unstarted.stop() == exit_codes.OK


def test_handlers_find_the_same_environment_and_input_with_and_without_an_env_file(db, tmp_path):
    (tmp_path / "empty.env").touch()
    seen = []
    for arguments in ([], ["--env-file", str(tmp_path / "empty.env")]):
        with recording(db, tmp_path, *arguments) as one:
            one.wait_ready()
            assert one.stop() == exit_codes.OK
        found = json.loads((tmp_path / "imported.json").read_text())
        assert found["environment"].pop("PROMETHEUS_MULTIPROC_DIR")  # each service has its own
        seen.append((found["stdin"], found["environment"]))

    assert seen[0] == seen[1]
    assert "WATCHDOG_PID" not in seen[0][1]


def test_the_fork_server_gets_the_current_directory_in_its_copy_of_the_path(db, tmp_path):
    """The console script does not have that directory in `sys.path`, and neither has Python in safe-path mode."""
    one = Service(db, root=tmp_path, env={"PYTHONSAFEPATH": "1", "PYTHONPATH": str(ROOT)}, under=["env"], processes=1)
    try:
        one.start()
        one.wait_ready()
        [pid] = fork_servers(one)
        assert f"'sys_path': [{str(tmp_path)!r}," in proc.command_line(pid)
    finally:
        one.close()


def test_the_installed_command_finds_handlers_in_the_current_directory(db, tmp_path):
    """The fork server uses that copy of the path."""
    programs = packages.installed(tmp_path / "venv")
    (tmp_path / "recording.py").write_text(RECORDING)
    env = Service(db, handlers="recording", processes=1, env={"PYTHONPATH": ""}).env
    db.execute("select supervisor.enqueue('recording.nothing')")

    words = [programs / "supervisor", "run", "--until-idle", "1s"]
    done = subprocess.run(words, cwd=tmp_path, env=env, capture_output=True, text=True, check=False)

    assert done.returncode == exit_codes.OK, done.stderr
    assert db.statuses() == {"done": 1}


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGINT], ids=["parent killed", "Ctrl-C"])
def test_a_supervisor_that_waits_for_its_schema_ends_quietly(db, unstarted, tmp_path, number):
    with held_at_schema_check(db, unstarted):
        (os.kill if number == signal.SIGKILL else os.killpg)(unstarted.parent_pid, number)
        if number == signal.SIGINT:
            unstarted.wait_event("supervisor.stopping", 30)
    unstarted.wait_exit()
    wait_until(lambda: not unstarted.processes(), 60, "all processes have ended")

    assert not (tmp_path / "imported.json").exists()
    assert unstarted.noise == []


def test_a_hangup_of_the_group_before_the_first_worker_does_no_harm(db, unstarted):
    with held_at_schema_check(db, unstarted):
        os.killpg(unstarted.parent_pid, signal.SIGHUP)
    unstarted.wait_ready()

    assert unstarted.stop() == exit_codes.OK
    assert unstarted.noise == []


@pytest.mark.parametrize("wrong", ["--processes=-1", "--no-such-option"])
def test_a_refused_start_leaves_no_fork_server_and_no_socket(db, tmp_path, wrong):
    with recording(db, tmp_path, wrong) as one:
        assert one.wait_exit(60) in (exit_codes.CONFIG, exit_codes.USAGE)

    words = [sys.executable, "-c", "from supervisor.tools.cli.app import main; main()", "run", wrong]
    with_all_commands = subprocess.run(words, cwd=ROOT, env=one.env, capture_output=True, text=True, check=False)
    assert [line.strip() for line in one.noise] == [with_all_commands.stderr.strip()]
    assert not (tmp_path / "imported.json").exists()
    assert not list(Path(one.env["TMPDIR"]).glob("pymp-*"))


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("run", True),
        ("run -p 2 --migrate", True),
        ("", False),
        ("schedules run nightly", False),
        ("run --help", False),
        ("run --reload", False),
        ("run --env-file=.env", False),
        ("--env-file .env run", False),
    ],
)
def test_only_a_command_that_starts_workers_as_it_is_skips_the_other_commands(monkeypatch, line, expected):
    monkeypatch.setattr(sys, "argv", ["supervisor", *line.split()])
    monkeypatch.setattr(sys, "orig_argv", ["python", *sys.argv])
    assert starts_workers() is expected

    monkeypatch.setattr(sys, "orig_argv", ["python", "-c", "...", "--multiprocessing-fork"])
    assert not starts_workers()


def imported_by(code: str) -> set[str]:
    """The modules of a process that is started as `supervisor run`, and runs *code*."""
    program = f"import sys; sys.argv[0] = 'supervisor'\n{code}\nprint(*sys.modules)"
    done = subprocess.run([sys.executable, "-c", program, "run"], cwd=ROOT, capture_output=True, text=True, check=True)
    return set(done.stdout.split())


LIBRARIES = {"asyncio", "psycopg", "pydantic", "pydantic_core", "structlog", "typer", "prometheus_client"}
FOLDERS = {"supervisor.core", "supervisor.service", "supervisor.tools"}  # these have no code of their own
NEVER = {
    "supervisor.workflows.host",
    "supervisor.dashboard",
    "supervisor.tools.doctor",
    "django",
    "sqlalchemy",
    "opentelemetry.sdk",
}


@pytest.mark.parametrize(
    ("code", "budget", "unwanted"),
    [
        ("import supervisor.tools.cli.entry", 26, LIBRARIES),
        (
            "import supervisor.tools.cli.root, supervisor.tools.cli.service, supervisor.service.parent.service",
            323,
            {"supervisor.service.worker.lifecycle.main"},
        ),
        (
            "import supervisor.service.worker.starting.preload",
            331,
            {"typer", "supervisor.service.parent", "supervisor.tools.cli"},
        ),
    ],
    ids=["entry point", "parent", "plain worker"],
)
def test_the_imports_before_the_first_job_stay_within_their_budget(code, budget, unwanted):
    """Only our own modules are counted, because the number of the others depends on their versions."""
    modules = imported_by(code)

    assert not modules & (unwanted | NEVER)
    assert len([name for name in modules if name.startswith("supervisor.") and name not in FOLDERS]) <= budget


def test_a_supervisor_that_has_run_leaves_no_socket_directory(db, tmp_path):
    with recording(db, tmp_path) as one:
        one.wait_ready()
        assert list(Path(one.env["TMPDIR"]).glob("pymp-*"))
        assert one.stop() == exit_codes.OK
        assert not list(Path(one.env["TMPDIR"]).glob("pymp-*"))


@pytest.mark.parametrize("command", ["run", "status"])
def test_ctrl_c_during_the_imports_prints_no_traceback(tmp_path, command):
    (tmp_path / "typer.py").write_text("raise KeyboardInterrupt")
    words = [sys.executable, "-m", "supervisor", command]
    ran = subprocess.run(words, cwd=ROOT, env={"PYTHONPATH": str(tmp_path)}, capture_output=True, check=False)
    assert (ran.returncode, ran.stderr) == (exit_codes.INTERRUPTED, b"")
