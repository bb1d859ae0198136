"""What a row of `bench growth` works with: a database, seeded inputs, and each interface."""

import io
import json
import random
import string
import sys
import time
import urllib.request
from collections.abc import Callable
from contextlib import redirect_stderr, redirect_stdout
from typing import Any, Final

import psycopg
from typer.main import get_command

from bench.tools.ground import row
from bench.tools.ports import free_port
from bench.tools.service import BenchService, django_environment
from supervisor import NewJob, enqueue_many
from supervisor.tools.cli.app import app

_DEADLINE_S: Final = 600.0
_TOKEN: Final = "the-token-of-bench-growth"


class _Agreeing(io.StringIO):
    """A terminal at which the user answers one question with yes."""

    def __init__(self) -> None:
        super().__init__("y\n")

    def isatty(self) -> bool:
        return True


class Site:
    """One database. *size* is how much of its work a row does."""

    def __init__(self, url: str, size: int, seed: int) -> None:
        self.url, self.size, self.random = url, size, random.Random(seed)
        self.conn = psycopg.connect(url, autocommit=True)
        self.job_id = 0
        self._port = free_port()
        self._command = get_command(app)

    def environment(self, interface: str) -> dict[str, str]:
        """The variables of the producers and the supervisor of a row."""
        celery = {
            "CELERY_BROKER_URL": "supervisor://",
            "CELERY_RESULT_BACKEND": "supervisor.celery:Backend",
            "BENCH_CELERY_SETTINGS": "{}",
        }
        frameworks = {"Django": django_environment(self.url), "Celery": celery}
        return {"SUPERVISOR_DATABASE_URL": self.url, **frameworks.get(interface, {})}

    def service(self, interface: str = "") -> BenchService:
        """A supervisor with one worker, for the jobs of *interface*."""
        settings: dict[str, Any] = {
            "dashboard": {"dashboard_port": self._port, "dashboard_token": _TOKEN},
            "Django": {"handlers": "supervisor.django.handlers,bench.peers.django_task"},
            "Celery": {"handlers": "", "celery": "bench.tools.celery_tasks:app"},
        }.get(interface, {})  # type: ignore[assignment]
        common = {"handlers": "bench.growing.jobs", "processes": 1}
        return BenchService(self.url, self.environment(interface), **common | settings)

    def text(self) -> str:
        """A text of a random length."""
        return "".join(self.random.choices(string.ascii_letters + " é", k=self.random.randrange(1, 200)))

    def key(self, count: int) -> str:
        """One of *count* keys. The first ones are the busiest."""
        return f"key:{int(count * self.random.random() ** 2)}"

    def jobs(self, kind: str = "empty", options: Callable[[], dict[str, Any]] = dict) -> list[NewJob]:
        """As many jobs as the size says."""
        return [NewJob(kind, {"text": self.text()}, **options()) for _ in range(self.size)]

    def add(self, kind: str = "empty", options: Callable[[], dict[str, Any]] = dict) -> None:
        """Enqueue such jobs."""
        enqueue_many(self.conn, self.jobs(kind, options))

    def _wait_while(self, query: str) -> None:
        deadline, pause_s = time.monotonic() + _DEADLINE_S, 0.02
        while row(self.conn, query)[0] is not None:
            if time.monotonic() > deadline:
                raise RuntimeError(f"jobs are left after {_DEADLINE_S:g} s")
            time.sleep(pause_s := min(0.5, 1.2 * pause_s))

    def wait_until_idle(self) -> None:
        """Wait until every job has ended or is suspended in a wait."""
        self._wait_while("select max(id) from supervisor.job where lease is not null or run_at <= now()")

    def wait(self, failing: str = "fails") -> None:
        """Wait until no job is left. Each query reads one index entry, so it adds little to the figures.

        Raises:
            RuntimeError: A job is dead, and its kind is neither `fails` nor *failing*.
        """
        self._wait_while("select max(id) from supervisor.job")
        [(error,)] = self.conn.execute(
            "select min(last_error) from supervisor.dead_letter where status = 'dead' and kind not in ('fails', %s)",
            [failing],
        )
        if error is not None:
            raise RuntimeError(f"a job is dead: {error}")

    def command(self, *words: object) -> None:
        """Run a command in this process, and confirm it if it asks."""
        stdin, sys.stdin = sys.stdin, _Agreeing()
        try:
            with redirect_stdout(io.StringIO()), redirect_stderr(io.StringIO()) as errors:
                code = self._command.main([*map(str, words)], "supervisor", standalone_mode=False)
        finally:
            sys.stdin = stdin
        if code:
            raise RuntimeError(f"the command exited with {code}: {errors.getvalue()}")

    def expect(self, count: int, beyond: int = 0) -> None:
        """Raise unless *count* shows that all the work was done: the size, and *beyond* more."""
        if count != self.size + beyond:
            raise RuntimeError(f"the row has handled {count} items instead of {self.size + beyond}")

    def page(self, path: str) -> None:
        """Load a page of the dashboard."""
        headers = {"Authorization": f"Bearer {_TOKEN}"}
        request = urllib.request.Request(f"http://127.0.0.1:{self._port}{path}", headers=headers)
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=_DEADLINE_S) as answer:
            answer.read()

    def document(self) -> str:
        """Jobs for the SQL function `enqueue_many`."""
        return json.dumps([{"kind": "empty", "payload": job.payload, "unique_key": self.text()} for job in self.jobs()])
