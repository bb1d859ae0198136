"""Counts what a job costs one worker: function calls, SQL statements and round trips.

    with counting(url, port) as worker:
        worker.in_backlog("step"), worker.alone("step")

The costs of a job *alone* are the lowest of several jobs that run one at a time on an idle worker. They hardly depend
on the machine. In a *backlog*, jobs share round trips, so their costs also depend on how large the batches are.
"""

import json
import socket
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NamedTuple

import psycopg

from bench.tools import counted_jobs
from bench.tools.distance import Distance
from bench.tools.ground import Conn, until
from bench.tools.service import BenchService, django_environment
from supervisor import NewJob, enqueue_many, signal
from supervisor.service.worker.results.run_metrics import RunMetrics

BACKLOGS: Final = {
    "empty": 5000, "def": 2000, "ordered": 2000, "log": 1000, "fails": 500, "transaction": 300, "step": 500,
    "five-steps": 200, "order": 100,
    "django": 500, "celery": 100, "celery-result": 100, "celery-late": 300,
}  # fmt: skip
"""The kinds of job, and the size of each one's backlog."""
FRAMEWORKS: Final = ("django", "celery")
"""The kinds that begin with these words get a worker of their own, because a framework adds to all costs."""
_WORKFLOWS: Final = ("step", "five-steps", "order")
_WARM: Final = 50
_SINGLES: Final = 15
_KEYS: Final = 1000
_DEADLINE_S: Final = 300.0
_WORKERS_CONNECTIONS: Final = [f"pg-supervisor {name}" for name in ("worker", "steps", "handler", "logs", "celery")]
_ALL_WAIT: Final = "select not exists (select from supervisor.job where lease is not null or run_at <= now())"


class Cost(NamedTuple):
    """What one job costs its worker."""

    calls: float
    statements: float
    trips: float


class Producer:
    """Enqueues jobs of the kinds in BACKLOGS, and waits until *service* has run them."""

    def __init__(self, conn: Conn, service: BenchService) -> None:
        self._conn, self._service = conn, service
        self._numbers = range(0)
        conn.execute("create table if not exists public.effect (n int)")

    def run(self, kind: str, jobs: int) -> None:
        """Run so many jobs of *kind*."""
        self._numbers = range(self._numbers.stop, self._numbers.stop + jobs)
        self._until("select exists (select from supervisor.waiting)")
        if framework_of(kind) == "celery":
            _send_tasks(self._conn, kind, [[n] for n in self._numbers])
        else:
            enqueue_many(self._conn, [_new_job(kind, n) for n in self._numbers])
        if kind == "order":
            self._until(_ALL_WAIT)
            for n in self._numbers:
                signal(self._conn, f"approval:{n}", 1)
        self._until("select not exists (select from supervisor.job)")

    def _until(self, question: str) -> None:
        until(self._conn, self._service, question, _DEADLINE_S, 0.01)


def framework_of(kind: str) -> str:
    """The framework that a worker needs for jobs of *kind*; empty if none."""
    return next(filter(kind.startswith, FRAMEWORKS), "")


def one_worker(url: str, framework: str, env: dict[str, str] | None = None) -> BenchService:
    """A supervisor with one worker, which has the handlers of counted_jobs.py and the tasks of *framework*."""
    handlers, more = counted_jobs.__name__, dict(env or {})
    if framework == "django":
        handlers += ",supervisor.django.handlers"
        more |= django_environment(url)
    elif framework == "celery":
        more["SUPERVISOR_CELERY"] = "bench.tools.counted_tasks:app"
    return BenchService(url, more, handlers=handlers, processes=1)


def _send_tasks(conn: Conn, name: str, calls: list[list[int]]) -> None:
    from bench.tools.counted_tasks import app
    from supervisor.celery import commit_with

    with conn.transaction(), commit_with(conn):
        for arguments in calls:
            app.tasks[name].apply_async(arguments)


def _new_job(kind: str, n: int) -> NewJob:
    if kind == "django":
        return NewJob("bench.peers.django_task.noop", {"args": [n, ""], "kwargs": {}}, max_attempts=1)
    if kind == "ordered":
        return NewJob("costs.empty", {"n": n}, ordering_key=f"key-{n % _KEYS}")
    return NewJob(f"costs.{kind}", {"n": n})


class CountedWorker:
    """A worker that counts its calls, behind a proxy that counts its statements and round trips."""

    def __init__(self, producer: Producer, proxy: Distance, counts: Path) -> None:
        self._producer, self._proxy, self._counts = producer, proxy, counts
        self.by_function: dict[str, float] = {}
        """The mean calls of each function per job in the last measurement."""

    def in_backlog(self, kind: str, jobs: int | None = None) -> Cost:
        """The mean cost of a job in a backlog."""
        self._producer.run(kind, _WARM)
        if kind in _WORKFLOWS:  # the first samples of a step create its series, once in the life of a worker
            writes = self._sample_writes()
            while self._sample_writes() == writes:
                time.sleep(0.05)
        return self._measure(kind, rounds=1, jobs=jobs or BACKLOGS[kind], with_ticks=True)

    def alone(self, kind: str) -> Cost:
        """The lowest cost of a single job, which leaves out the parent's polls.

        The worker's regular tick is not counted, because on a busy machine one falls into every job.
        """
        self._producer.run(kind, _WARM)
        return self._measure(kind, rounds=_SINGLES, jobs=1, with_ticks=False)

    def _sample_writes(self) -> int:
        calls, _ = self._totals(with_ticks=True)
        return sum(times for name, times in calls.items() if name.endswith(RunMetrics.flush_samples.__qualname__))

    def _measure(self, kind: str, rounds: int, jobs: int, *, with_ticks: bool) -> Cost:
        first, before = self._when_quiet(with_ticks)
        costs = []
        for _ in range(rounds):
            self._producer.run(kind, jobs)
            last, after = self._when_quiet(with_ticks)
            costs.append([(now - then) / jobs for now, then in zip(after, before, strict=True)])
            before = after
        self.by_function = {name: times / jobs / rounds for name, times in (last - first).most_common()}
        return Cost(*map(min, zip(*costs, strict=True)))

    def _when_quiet(self, with_ticks: bool) -> tuple[Counter[str], Cost]:
        """The totals so far, once two readings agree. A worker still has work to do after a job has left the queue."""
        previous = None
        while (totals := self._totals(with_ticks)) != previous:
            previous = totals
        return totals

    def _totals(self, with_ticks: bool) -> tuple[Counter[str], Cost]:
        with socket.socket(socket.AF_UNIX) as client:
            client.connect(str(self._counts))
            with client.makefile("rb") as reply:
                calls = Counter[str](json.load(reply))
        if not with_ticks:
            calls = Counter({name: times for name, times in calls.items() if not name.startswith(counted_jobs.IN_TICK)})
        return calls, Cost(calls.total(), self._proxy.statements(), self._proxy.trips())


@contextmanager
def counting(url: str, port: int, framework: str = "") -> Iterator[CountedWorker]:
    """Start a supervisor with one worker on the new, migrated database *url*, whose server listens on *port*."""
    with tempfile.TemporaryDirectory(prefix="bench-counts-") as place, psycopg.connect(url, autocommit=True) as conn:
        counts = Path(place) / "socket"
        with (
            Distance(port, 0, only=_WORKERS_CONNECTIONS) as proxy,
            one_worker(proxy.url(url), framework, {counted_jobs.SOCKET: str(counts)}) as service,
        ):
            counted_jobs.begin.enqueue(conn)
            if framework == "celery":
                _send_tasks(conn, "celery-begin", [[]])
            until(conn, service, "select not exists (select from supervisor.job)", _DEADLINE_S)
            yield CountedWorker(Producer(conn, service), proxy, counts)
