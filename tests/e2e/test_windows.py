"""On an imitated Windows: all that only talks to the database works, and the rest is refused in one line."""

import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Final
from urllib.request import urlopen

import pytest

from supervisor.core.runtime import exit_codes
from tests.support.database import Database
from tests.support.packages import EXTRAS, ROOT, TOOLS, run

TEXT: Final = "Grüße, 世界"
HANDLERS: Final = """
import asyncio
from supervisor import Job, handler

@handler("echo", result_for=60)
async def echo(job: Job, text: str) -> str:
    await asyncio.sleep(0)
    return await job.step("shout", text.upper)

@handler("plain", result_for=60)
def plain(job: Job) -> int:
    return job.step("one", lambda: 1)

@handler("fails", max_attempts=1)
def fails(text: str) -> None:
    raise ValueError(text)
"""
Python = Callable[..., subprocess.CompletedProcess[str]]


@pytest.fixture
def windows(db: Database, tmp_path: Path) -> dict[str, str]:
    """The environment of a Python on Windows whose output goes to a pipe."""
    (tmp_path / "handlers.py").write_text(HANDLERS)
    return {
        **{name: value for name, value in os.environ.items() if not name.startswith(("SUPERVISOR_", "XDG_"))},
        "PYTHONPATH": str(ROOT / "tests/support/as_windows"),
        "PYTHONIOENCODING": "cp1252",
        "USERNAME": "pat",
        "PYTHONWARNDEFAULTENCODING": "1",
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
        "SUPERVISOR_DATABASE_URL": db.conninfo,
    }


@pytest.fixture
def python(windows: dict[str, str], tmp_path: Path) -> Python:
    def start(*words: str, code: int = 0) -> subprocess.CompletedProcess[str]:
        done = subprocess.run(
            [sys.executable, *words], cwd=tmp_path, env=windows, input="", capture_output=True, encoding="cp1252"
        )
        assert done.returncode == code, done.stdout + done.stderr
        return done

    return start


@pytest.mark.slow
@pytest.mark.timeout(600)  # it waits for downloads
def test_the_package_and_its_extras_resolve_to_wheels() -> None:
    words = ["pip", "compile", "pyproject.toml", "--python-platform=windows", "--only-binary=:all:"]
    extras = [f"--extra={extra}" for extra in EXTRAS.keys() - {"dev", "bench"}]
    resolved = run(TOOLS / "uv", *words, *extras)
    assert "\npsycopg-binary==" in resolved
    assert "uvloop" not in resolved


TESTS: Final = f"""
import asyncio, psycopg
from supervisor import Results, enqueue, result_of, supervisor_service
from supervisor.testing import assert_enqueued, drain, run
from handlers import echo, plain

pytest_plugins = ["supervisor.testing.pytest"]

def test_without_a_database():
    assert run(echo, text="a").status == "done"
    assert run(plain).status == "done"

def test_results(supervisor_db):
    with psycopg.connect(supervisor_db, autocommit=True) as conn:
        first, second = echo.enqueue(conn, text={TEXT!a}), enqueue(conn, "plain")
        assert_enqueued(conn, echo)

        async def on_the_default_loop():
            async with Results(supervisor_db) as results:
                waiting = asyncio.ensure_future(results.of(first, timeout=30))
                await asyncio.to_thread(drain, conn)
                return await waiting, await result_of(supervisor_db, second, timeout=30)

        assert asyncio.run(on_the_default_loop()) == ({TEXT.upper()!a}, 1)
        assert result_of(conn, second, timeout=30) == 1
    with Results(supervisor_db) as results:
        assert results.wait(second, timeout=30) == 1

def test_an_application_whose_service_runs_elsewhere(supervisor_db):
    with supervisor_service(database_url=supervisor_db, application_service=False) as service:
        assert service.database_url

def test_the_app_for_django():
    import django
    from django.conf import settings
    from django.core.management import load_command_class

    apps = ["supervisor.django", *(f"django.contrib.{{name}}" for name in ("admin", "auth", "contenttypes"))]
    database = dict(ENGINE="django.db.backends.postgresql")
    settings.configure(INSTALLED_APPS=apps, DATABASES=dict(default=database), TIME_ZONE="UTC")
    django.setup()
    from supervisor.django import Backend, job_atomic, task
    assert load_command_class("supervisor.django", "supervisor")
"""


def test_an_application_enqueues_waits_and_tests(python: Python, windows: dict[str, str], tmp_path: Path) -> None:
    (tmp_path / "test_jobs.py").write_text(TESTS)
    assert "set SUPERVISOR_TEST_DATABASE_URL" in python("-m", "pytest", "-k", "results", "--tb=line", code=1).stdout
    windows["SUPERVISOR_TEST_DATABASE_URL"] = windows.pop("SUPERVISOR_DATABASE_URL")
    assert " 4 passed " in python("-m", "pytest").stdout


COMMANDS: Final = """
import shlex, sys
from supervisor.tools.cli.app import main
for line in sys.argv[1:]:
    try:
        main(shlex.split(line))
    except SystemExit as leaving:
        print(f"<{leaving.code}>", end="", file=sys.stderr)
"""


def ends(python: Python, *lines: str) -> dict[str, tuple[int, str]]:
    """Run the commands in one process. Returns the exit code and the errors of each."""
    said = re.findall(r"(.*?)<(\d+)>", python("-c", COMMANDS, *lines).stderr, re.DOTALL)
    return {line: (int(code), errors) for line, (errors, code) in zip(lines, said, strict=True)}


@pytest.mark.slow
def test_the_commands_that_talk_to_the_database_work(python: Python, db: Database) -> None:
    payload = json.dumps({"text": TEXT}, ensure_ascii=False)
    lines = [
        "--help", "migrate", "migrate --sql", f"enqueue fails '{payload}'", f"try echo '{payload}'", "status",
        "jobs list", "jobs show 1", "jobs story 1", "jobs logs 1", "jobs cancel 1 --yes", "jobs failures",
        "jobs retry 1 --yes", "queues pause default", "queues resume default", "queues list", "needs list",
        "schedules list", "outbox status", "keys list", "signal paid",
        "database", "files",
    ]  # fmt: skip
    ended = ends(python, *lines)
    failures = "".join(f"{line}: {errors}" for line, (code, errors) in ended.items() if code)
    assert not failures, failures

    shown = python("-m", "supervisor", "jobs", "show", "1", "--json", "--database-url", db.conninfo).stdout
    assert TEXT in json.dumps(json.loads(shown.encode("cp1252")), ensure_ascii=False)


@pytest.mark.slow
def test_the_doctor_examines_the_database(python: Python) -> None:
    report = python("-m", "supervisor", "doctor", "--json", code=3).stdout  # it warns of the server of the tests
    assert json.loads(report)["counts"]["problem"] == 0
    assert "cannot be imported" not in report


@pytest.mark.slow
def test_the_dashboard_serves_until_ctrl_c(windows: dict[str, str]) -> None:
    words = [sys.executable, "-m", "supervisor", "dashboard", "--port", "auto"]
    with subprocess.Popen(words, env=windows, stdout=subprocess.PIPE, text=True) as process:
        try:
            with urlopen(process.stdout.readline().strip(), timeout=60) as page:
                assert b"Queues" in page.read()
        finally:
            process.send_signal(signal.SIGINT)
    assert process.returncode == 0


def test_commands_that_need_the_service_are_refused_in_one_line(python: Python, windows: dict[str, str]) -> None:
    refused = python("-m", "supervisor", "run", code=exit_codes.CONFIG)
    assert (
        refused.stdout + refused.stderr == "supervisor: a supervisor does not run on Windows: use WSL or a container\n"
    )
    entered = python("-c", "import supervisor; supervisor.supervisor_service().__enter__()", code=1)
    assert "PlatformUnsupported: the supervisor does not run on Windows" in entered.stderr

    del windows["SUPERVISOR_DATABASE_URL"]
    ended = ends(python, "demo", "drain", "relay", "consume", "status")
    assert "set SUPERVISOR_DATABASE_URL" in ended["status"][1]
    for code, errors in ended.values():
        assert (code, errors.count("\n"), "WSL" in errors) == (exit_codes.CONFIG, 1, True), errors
