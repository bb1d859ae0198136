"""A service in an application's lifespan: it runs jobs for as long as the application lives, and not longer."""

import asyncio
import os
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from supervisor import supervisor_service
from supervisor.errors import HandlersFailed, SchemaMissing, ServiceNotReady, SettingsInvalid, SupervisorError
from tests.support import proc, warm
from tests.support.database import Database
from tests.support.jobs import enqueue
from tests.support.waiting import wait_until, wait_until_async

ROOT = Path(__file__).parents[2]
PROGRAM = "pg_supervisor.tools.cli.attached"
SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGCHLD)


@pytest.fixture(autouse=True)
def _environment(db: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SUPERVISOR_DATABASE_URL", db.conninfo)
    monkeypatch.setenv("SUPERVISOR_HANDLERS", "tests.support.handlers")
    monkeypatch.setenv("EFFECTS_DATABASE_URL", db.conninfo)


@pytest.fixture
def forked(monkeypatch: pytest.MonkeyPatch) -> None:
    """Start the service without its import. The test with a web server starts it in a new interpreter."""
    monkeypatch.setattr(subprocess, "Popen", warm.Popen)


def services_of(owner: int) -> list[int]:
    return [one.pid for one in proc.children(owner) if PROGRAM in proc.command_line(one.pid)]


def ran(db: Database, kind: str = "t.effect") -> None:
    [job] = enqueue(db, kind)
    db.wait_for("select count(*) from effects where job_id = %s", 1, 60, [job])


@pytest.mark.usefixtures("forked")
def test_the_service_runs_jobs_inside_the_block_and_leaves_the_process_unchanged(db: Database) -> None:
    handlers = [signal.getsignal(number) for number in SIGNALS]
    with supervisor_service() as service:
        assert service.database_url == db.conninfo
        ran(db)
        assert [signal.getsignal(number) for number in SIGNALS] == handlers
        [pid] = services_of(os.getpid())
        assert os.getsid(pid) == pid, "Ctrl-C in the application's terminal is for the application"

        os.kill(pid, signal.SIGKILL)  # another one takes its place
        ran(db)
        assert services_of(os.getpid()) != [pid]
    assert services_of(os.getpid()) == []
    assert {thread.name for thread in threading.enumerate()}.isdisjoint({"supervisor_service"})


@pytest.mark.slow
def test_a_fork_that_leaves_the_block_touches_neither_the_service_nor_its_own_files(
    db: Database, tmp_path: Path
) -> None:
    """As a worker of `gunicorn --preload` does. Its files may get the numbers of the owner's descriptors."""
    code = f"""if True:
        import os, sys
        from supervisor import supervisor_service
        with supervisor_service():
            if not (fork := os.fork()):
                files = [open("{tmp_path}/own-%d" % n, "wb", buffering=0) for n in range(20)]
            else:
                print(os.waitpid(fork, 0)[1], flush=True)
                sys.stdin.read()
        if not fork:
            for file in files:
                file.write(b"mine")
    """
    with subprocess.Popen(
        [sys.executable, "-c", code], stdin=subprocess.PIPE, stdout=subprocess.PIPE, cwd=ROOT
    ) as owner:
        assert owner.stdout is not None
        assert owner.stdout.readline() == b"0\n"
        ran(db)
    assert {path.read_bytes() for path in tmp_path.glob("own-*")} == {b"mine"}


@pytest.mark.slow
def test_the_service_finds_python_in_a_server_that_embeds_it(db: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "executable", "/usr/bin/uwsgi_python3")
    with supervisor_service():
        ran(db)
    monkeypatch.setattr(sys, "prefix", "/nowhere")
    with pytest.raises(ServiceNotReady, match="which is not Python, and there is no /nowhere/bin/python3"):
        supervisor_service().__enter__()


@pytest.mark.slow
@pytest.mark.usefixtures("forked")
async def test_a_cancelled_start_leaves_nothing(db: Database) -> None:
    gate = db.connect(autocommit=False)
    gate.execute("lock table supervisor.session")  # no worker can become ready
    starting = asyncio.create_task(supervisor_service().__aenter__())
    await wait_until_async(lambda: services_of(os.getpid()), 20, "the service has a process")
    starting.cancel()
    gate.rollback()
    with pytest.raises(asyncio.CancelledError):
        await starting
    await wait_until_async(lambda: not services_of(os.getpid()), 40, "the service has left")


@pytest.mark.slow
def test_the_service_can_be_turned_off(db: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SUPERVISOR_APPLICATION_SERVICE", "off")
    with supervisor_service(handlers="nowhere") as service:
        assert service.database_url == db.conninfo
        assert services_of(os.getpid()) == []


@pytest.fixture
def taken_port() -> Iterator[int]:
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield server.getsockname()[1]


@pytest.mark.slow
@pytest.mark.usefixtures("forked")
def test_startup_errors_are_raised_at_the_start(db: Database, taken_port: int) -> None:
    causes: list[tuple[dict[str, object], type[SupervisorError], str]] = [
        ({"handlers": "no.such.module"}, HandlersFailed, "No module named 'no'"),
        ({"schema": "elsewhere"}, SchemaMissing, "supervisor migrate"),
        ({"procesess": 1}, SettingsInvalid, "procesess is not a setting"),
        ({"health_port": taken_port}, SettingsInvalid, "in use"),
    ]
    slowest_s = 0.0
    for settings, error, text in causes:
        began = time.monotonic()
        with pytest.raises(error, match=text), supervisor_service(**settings):
            pytest.fail(f"started with {settings}")
        slowest_s = max(slowest_s, time.monotonic() - began)
        assert services_of(os.getpid()) == []

    patience_s = 2 + 1.5 * slowest_s  # it says why only when it has begun
    with pytest.raises(ServiceNotReady, match="/nowhere"):
        supervisor_service(database_url="host=/nowhere", start_timeout_s=patience_s).__enter__()
    assert services_of(os.getpid()) == []


@pytest.mark.slow
def test_the_processes_of_a_web_server_share_one_service_that_ends_with_them(db: Database) -> None:
    words = [sys.executable, "-m", "uvicorn", "tests.support.lifespan_app:app", "--workers=2", "--port=0"]
    with subprocess.Popen(words, cwd=ROOT, stdout=subprocess.PIPE, start_new_session=True, text=True) as server:
        try:
            assert server.stdout is not None
            pids = [int(server.stdout.readline().split()[1]) for _ in range(2)]

            def owner() -> int | None:
                """The process that runs the service, if there is exactly one."""
                found = [one.pid for one in proc.children(server.pid) if services_of(one.pid)]
                assert len(found) < 2
                return found[0] if found else None

            first = wait_until(owner)
            assert first in pids
            os.kill(first, signal.SIGTERM)  # the server replaces it, and another process runs the service
            assert wait_until(lambda: owner() not in (None, first) and owner(), 20) != first

            [job] = enqueue(db, "t.sleep", {"seconds": 0.5})
            db.wait_for("select count(*) from effects where job_id = %s", 1, 60, [job])
            [service] = services_of(owner() or 0)
        finally:
            os.killpg(server.pid, signal.SIGKILL)
    db.wait_for("select status::text from supervisor.jobs where id = %s", "done", 10, [job])
    wait_until(lambda: not proc.in_session(service), 10, "the service has left")
