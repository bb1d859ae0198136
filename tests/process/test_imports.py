"""Workers never share resources that a module of handlers opens at its import.

The fork server imports handlers before it forks. If it finds a resource that does not survive a fork, each worker
imports the handlers itself. So the application works unchanged.
"""

import contextlib
import http.server
import os
import re
import signal
import socket
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from bench.tools.ports import free_port
from supervisor.core.runtime import exit_codes
from tests.support import proc, warm
from tests.support.database import Database
from tests.support.jobs import enqueue, wait_done
from tests.support.service import Service
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

HANDLERS = "tests.process.opening_handlers"
Start = Callable[..., Service]


@pytest.fixture
def web() -> Iterator[str]:
    """A server that keeps its connections open."""

    class Page(http.server.BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_GET(self) -> None:
            self.send_response(200)
            self.send_header("Content-Length", "0")
            self.end_headers()

        def log_message(self, *_: object) -> None: ...

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Page) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}/"
        server.shutdown()


@pytest.fixture
def start(db: Database) -> Iterator[Start]:
    """Start a service with the handlers that open things. It may import them twice before it is ready."""
    with contextlib.ExitStack() as running:

        def begin(env: dict[str, str], **options: Any) -> Service:
            env = {**env, warm.STARTS_OTHERS: "1"}
            one = running.enter_context(Service(db, handlers=HANDLERS, env=env, **options))
            one.wait_ready(90)
            return one

        yield begin


def notes(db: Database) -> dict[str, int]:
    return {str(note): int(count) for note, count in db.rows("select note, count(*) from effects group by 1")}


def test_jobs_get_their_own_answers_from_a_pool_that_the_import_opened(db: Database, start: Start) -> None:
    one = start(processes=3, health_port="auto", env={"OPENS": "pool"})
    one.wait_workers(3, 30)
    enqueue(db, "o.asks", count=300)
    wait_done(db, 300, 60)
    assert notes(db) == {"right": 300, "own": 300}
    [said] = one.events("handlers.not_shared")
    assert any(re.match(r"4 x \w+ connection to", line) for line in said["open"]), said["open"]
    assert "MiB" in said["costs"]
    wait_until(lambda: one.metric("opening_asked_total") == 300, 10, "metrics made at import count in each worker")

    victim = one.workers()[0]
    os.kill(victim, signal.SIGKILL)
    one.wait_event("worker.ready", 20, slot=0, count=2)
    enqueue(db, "o.asks", count=50)
    wait_done(db, 350, 60)
    assert notes(db) == {"right": 350, "own": 350}
    assert len(one.events("handlers.not_shared")) == 1, "it is said once"
    assert one.stop() == exit_codes.OK


def test_each_thing_that_a_fork_breaks_is_found_and_named(db: Database, start: Start, web: str, tmp_path: Path) -> None:
    env = {"OPENS": "thread,loop,sqlite,http,process", "OPENS_AT": str(tmp_path / "book"), "OPENS_URL": web}
    one = start(processes=1, env=env)
    enqueue(db, "o.asks", count=3)
    wait_done(db, 3, 30)
    assert notes(db) == {"right": 3, "own": 3}
    [event] = one.events("handlers.not_shared")
    for said in (
        r"thread beater",
        r"event loop \(epoll\)",
        r"file /.*/book",
        r"TCP connection to 127\.0\.0\.1:\d+",
        r"process \d+ \(cat\)",
    ):
        assert any(re.search(said, line) for line in event["open"]), (said, event["open"])
    assert one.stop() == exit_codes.OK


def test_handlers_with_shareable_or_closed_resources_are_imported_once(
    db: Database, start: Start, tmp_path: Path
) -> None:
    one = start(processes=2, env={"OPENS": "nothing", "OPENS_AT": str(tmp_path / "log")})
    enqueue(db, "o.asks", count=10)
    wait_done(db, 10, 30)
    assert one.events("handlers.not_shared") == []
    assert notes(db) == {"right": 10, "shared": 10}
    assert one.stop() == exit_codes.OK


def test_handlers_that_bind_a_port_at_import_are_imported_once(db: Database, start: Start) -> None:
    """A second import would find its address taken, and no worker but the first would start."""
    port = free_port()
    one = start(processes=2, env={"OPENS": "server", "OPENS_AT": str(port)})
    one.wait_workers(2, 20)
    enqueue(db, "o.asks", count=10)
    wait_done(db, 10, 30)
    assert notes(db) == {"right": 10, "shared": 10}
    [event] = one.events("handlers.server_at_import")
    assert any(f"server at 127.0.0.1:{port}" in line for line in event["open"]), event["open"]
    with contextlib.closing(socket.create_connection(("127.0.0.1", port), 5)):
        pass
    assert one.stop() == exit_codes.OK


@pytest.mark.parametrize(
    ("opens", "error"),
    [("pool,failure", "RuntimeError: no module can do this"), ("thread,second", "FileExistsError")],
)
def test_handlers_that_do_not_import_stop_the_service_wherever_they_are_imported(
    db: Database, tmp_path: Path, opens: str, error: str
) -> None:
    env = {"OPENS": opens, "OPENS_AT": str(tmp_path / "once"), warm.STARTS_OTHERS: "1"}
    with Service(db, handlers=HANDLERS, processes=2, env=env) as one:
        assert one.wait_exit(60) == exit_codes.CONFIG
        assert error in one.events("handlers.failed")[0]["traceback"]


@pytest.mark.parametrize("opens", ["away", "thread,away"])
def test_an_outage_of_an_import_dependency_does_not_end_a_running_service(
    db: Database, start: Start, tmp_path: Path, opens: str
) -> None:
    """The handlers could be imported before; a worker that is replaced meanwhile waits, and the service goes on."""
    away = tmp_path / "away"
    one = start(processes=1, env={"OPENS": opens, "OPENS_AT": str(away)})
    away.touch()
    for process in proc.children(one.parent_pid):  # the one that has the modules is gone too
        if process.pid not in one.worker_pids() and "forkserver" in proc.command_line(process.pid):
            os.kill(process.pid, signal.SIGKILL)
    os.kill(one.worker_pids()[0], signal.SIGKILL)
    wait_until(lambda: any("is away" in e.get("traceback", "") for e in one.events("worker.exited")), 60)
    away.unlink()
    one.wait_event("worker.ready", 60, slot=0, count=2)
    enqueue(db, "o.asks", count=3)
    wait_done(db, 3, 30)
    assert one.stop() == exit_codes.OK
