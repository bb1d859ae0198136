"""Measures rows of `bench options` on one database and one service.

    with staged(ground, None, 4) as stage:
        stage.measure(ROWS["step"], 5_000).rate

Each row first runs a tenth of its jobs to warm up. Then all its jobs are added in one transaction. The clock runs from
the commit to the empty queue. Processor time is counted until all effects are stored, and the effects are checked.

Elsewhere: the rows (option_rows.py); the loops that are floors (floors.py).
"""

import gc
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any, Final

import psycopg

from bench.tools import floors, machine, pgbench
from bench.tools.distance import Distance
from bench.tools.ground import Conn, Ground, row, until, until_empty
from bench.tools.option_rows import Row
from bench.tools.service import BenchService
from bench.tools.workload import EFFECTS, NOTHING

_DEADLINE_S: Final = 180.0
_EFFECTS_S: Final = 10.0
_WARM_PART: Final = 10


@dataclass(slots=True)
class Measured:
    """One measurement of a row. All but the rate is per job."""

    rate: float = 0.0
    service_us: float = 0.0
    server_us: float = 0.0
    trips: float = 0.0


@contextmanager
def staged(
    ground: Ground, proxy: Distance | None, processes: int, env: dict[str, str] | None = None
) -> Iterator[Stage]:
    """Yield a stage with a fresh database. Its service starts with the first row that needs one, and gets *env*."""
    with ExitStack() as stack:
        url = stack.enter_context(ground.database("options"))
        watch = stack.enter_context(psycopg.connect(url, autocommit=True))
        watch.execute(pgbench.TABLE)
        watch.execute(EFFECTS)
        yield Stage(ground, proxy, processes, url, watch, stack, env)


@dataclass
class Stage:
    """The database of one round. What is measured reaches it through *proxy*, if there is one."""

    ground: Ground
    proxy: Distance | None
    processes: int
    url: str
    watch: Conn
    stack: ExitStack
    env: dict[str, str] | None
    pids: list[int] = field(default_factory=list)

    def measure(self, one: Row, jobs: int, *, warm: bool = True) -> Measured:
        """Warm up if *warm*, then measure *jobs* of the row."""
        way = self._add if one.bulk else self._loop if one.floor else self._run
        with way(one) as measure:
            for count in (-(-jobs // _WARM_PART), jobs) if warm else (jobs,):
                self.watch.execute("truncate effect")
                found = measure(count)
        self.watch.execute("vacuum")  # the next row does not pay for what this one has left
        return found

    @cached_property
    def _service(self) -> BenchService:
        service = self.stack.enter_context(BenchService(self._far(self.url), self.env, processes=self.processes))
        self.pids = [service.pid, *service.worker_pids()]
        return service

    @contextmanager
    def _run(self, one: Row) -> Iterator[Callable[[int], Measured]]:
        service = self._service

        def measure(jobs: int) -> Measured:
            until(self.watch, service, "select exists (select from supervisor.waiting)", 30)
            added = one.handler.at(**one.options).enqueue_many(conn, _payloads(one, jobs))
            with self._costs(jobs, lambda: sum(map(machine.cpu_s, self.pids))) as found:
                began = time.monotonic()
                conn.commit()
                until_empty(self.watch, service, added[-1].id, _DEADLINE_S)
                found.rate = jobs / (time.monotonic() - began)
                self._check(one, jobs, added[0].id)
            return found

        with psycopg.connect(self.url) as conn:
            yield measure
        if one.logs and service.events("log.dropped"):
            raise RuntimeError(f"the service has dropped log lines of jobs with {one.title}")

    @contextmanager
    def _loop(self, one: Row) -> Iterator[Callable[[int], Measured]]:
        def measure(jobs: int) -> Measured:
            first, last = row(
                self.watch,
                "with added as (insert into plain_job (kind, payload)"
                " select %s, %s from generate_series(1, %s) returning id) select min(id), max(id) from added",
                [one.handler.kind, one.handler.encode(n=0, account=0, note=NOTHING.note), jobs],
            )
            with self._costs(jobs, lambda: sum(map(machine.cpu_s, loop.pids))) as found:
                began = time.monotonic()
                loop.remove(first, last)
                found.rate = jobs / (time.monotonic() - began)
            self._check(one, jobs, first)
            return found

        assert one.floor is not None
        processes = self.processes if one.floor == floors.TRANSACTION else 1
        with floors.Floor(one.floor, self._far(self.url), processes) as loop:
            yield measure

    @contextmanager
    def _add(self, one: Row) -> Iterator[Callable[[int], Measured]]:
        def measure(jobs: int) -> Measured:
            payloads = _payloads(one, jobs)
            gc.collect()  # a full collection takes half as long as a bulk, and would hit one row by chance
            with self._costs(jobs, time.process_time, conn.info.backend_pid) as found:
                began = time.monotonic()
                added = one.handler.at(**one.options).enqueue_many(conn, payloads)
                conn.commit()
                found.rate = jobs / (time.monotonic() - began)
            with psycopg.connect(url, autocommit=True) as watch:
                self._check(one, jobs, added[0].id, watch)
                watch.execute("delete from supervisor.job")
            return found

        with self.ground.database("options_added") as url, psycopg.connect(self._far(url)) as conn:
            yield measure

    @contextmanager
    def _costs(self, jobs: int, service_s: Callable[[], float], backend: int | None = None) -> Iterator[Measured]:
        """Count what the block costs. On the server: one *backend*, or all but the bench's own."""

        def server_s() -> float:
            if backend is not None:
                return machine.running_ns(backend) / 1e9
            return self.ground.server.cpu_s() - machine.running_ns(self.watch.info.backend_pid) / 1e9

        def read() -> tuple[float, float, int]:
            return service_s() * 1e6, server_s() * 1e6, self.proxy.trips() if self.proxy else 0

        found, before = Measured(), read()
        yield found
        found.service_us, found.server_us, found.trips = (
            (now - then) / jobs for now, then in zip(read(), before, strict=True)
        )

    def _check(self, one: Row, jobs: int, first: int, conn: Conn | None = None) -> None:
        values = {**one.options, "jobs": jobs, "first": first, "keys": one.keys}
        deadline = time.monotonic() + _EFFECTS_S
        for check in one.checks:
            while not (conn or self.watch).execute(check.encode(), values).fetchall()[0][0]:
                if time.monotonic() > deadline:
                    raise RuntimeError(f"{jobs} jobs with {one.title} have not done what they should: {check}")
                time.sleep(0.1)

    def _far(self, url: str) -> str:
        return self.proxy.url(url) if self.proxy else url


def _payloads(one: Row, jobs: int) -> list[dict[str, Any]]:
    return [{"n": n, "account": n % one.keys, "note": NOTHING.note} for n in range(jobs)]
