"""The processor time of each part of a `drain` job, in the worker and in the server.

This process calls the worker's own code (executor, scoreboard, counters, the statement `work`) part by part, on batches
from a backlog. Nothing else runs on the machine. In a real drain, four workers and their backends share the processors'
caches, so each part takes about 1.5 times as long.

    claim     in the server: rows found, locked, updated, sent. In the worker: rows decoded into jobs
    take      a run and an entry on the scoreboard for each job
    run       the handler: its task, arguments checked against the signature, two writes of the scoreboard, the outcome
    task      of that, what an empty coroutine's task takes by itself
    ack       in the worker: arrays of ids, tokens, times. In the server: rows deleted
    count     metrics, and entries freed
"""

import asyncio
import secrets
import time
from typing import Any, Final, cast

import psycopg
import uvloop

from bench.tools import machine
from bench.tools.emptying import add
from supervisor.db.connections.link import Link
from supervisor.db.connections.service_connection import ServiceConnection
from supervisor.db.queries import sessions as sessions_sql
from supervisor.db.queries import worker as worker_sql
from supervisor.durable.host import Store
from supervisor.features.needs.worker import KnownNeeds
from supervisor.metrics import metrics
from supervisor.model.claims import Lane, Mark
from supervisor.model.handler import registry
from supervisor.wire.scoreboard import Scoreboard
from supervisor.worker.results.run_metrics import RunMetrics
from supervisor.worker.running.executor import Executor
from supervisor.worker.services.shared_services import SharedServices
from supervisor.worker.services.transactions import Transactions
from supervisor.worker.state.run import Run

WORKER: Final = ("claim", "take", "run", "task", "ack", "count")
SERVER: Final = ("claim", "ack")
_SCHEMA: Final = "supervisor"
_WARM: Final = 5


class Found:
    """Microseconds per job, by part."""

    def __init__(self) -> None:
        self.worker = dict.fromkeys(WORKER, 0.0)
        self.server = dict.fromkeys(SERVER, 0.0)


def measure(url: str, batch: int, rounds: int) -> Found:
    """Measure the parts over *rounds* batches. *url* is a migrated database."""
    add(url, batch * (rounds + _WARM))
    with psycopg.connect(url, autocommit=True) as conn:
        conn.execute("vacuum (analyze) supervisor.job")
    return uvloop.run(_Parts(batch).of(url, rounds))


class _Sink:
    """Collects finished runs."""

    def __init__(self, batch: int) -> None:
        self.runs: list[Run] = []
        self.all = asyncio.Event()
        self._batch = batch

    def returned(self, *runs: Run) -> None:
        self.runs += runs
        if len(self.runs) == self._batch:
            self.all.set()

    def pace_changed(self) -> None:
        """Do nothing, because no job is paced."""

    def request_start_recording(self) -> None:
        """Do nothing, because no start is recorded."""

    def room_made(self) -> None:
        pass


class _Parts:
    def __init__(self, batch: int) -> None:
        self._batch = batch
        self._spent = {("worker", part): 0.0 for part in WORKER} | {("server", part): 0.0 for part in SERVER}

    async def of(self, url: str, rounds: int) -> Found:
        house = await ServiceConnection.connect(url, autocommit=True)
        board = Scoreboard.create(2 * self._batch)
        try:
            session = secrets.randbits(62) | 1
            await sessions_sql.open_session(house, _SCHEMA, session=session, parent=1, name="bench", lease_s=86_400.0)
            await self._batches(house, board, session, rounds)
        finally:
            board.close()
            await house.close()
        found = Found()
        for (where, part), spent in self._spent.items():
            (found.worker if where == "worker" else found.server)[part] = spent / (rounds * self._batch) * 1e6
        return found

    async def _batches(self, house: ServiceConnection, board: Scoreboard, session: int, rounds: int) -> None:
        sink, counts = _Sink(self._batch), RunMetrics(metrics(), board)
        executor = Executor(
            slots=10, prefetch=None, board=board, counts=counts, handlers=registry(),
            shared=SharedServices(cast(Transactions, None), lambda *_: None, cast(Store, None)), sink=sink,
            lease_until=lambda: float("inf"), needs=KnownNeeds(cast(Link, None), _SCHEMA),
        )  # fmt: skip
        statement: dict[str, Any] = {"session": session, "keep": 0}
        lanes, mark = [Lane("default", 0)], Mark()
        for number in range(-_WARM, rounds):
            clock = _Clock(house.info.backend_pid, self._spent if number >= 0 else {})
            answer = await worker_sql.work(house, _SCHEMA, **statement, lanes=lanes, marks=[mark], limit=self._batch)
            clock.read("claim", server=True)
            if len(answer.jobs) != self._batch:
                raise RuntimeError(f"a claim of {self._batch} jobs brought {len(answer.jobs)}")
            mark = answer.marks[0]
            executor.take(answer.jobs)  # the first ones are started by this, too
            clock.read("take")
            await sink.all.wait()
            clock.read("run")
            await worker_sql.work(house, _SCHEMA, **statement, acks=[run.ack() for run in sink.runs])
            clock.read("ack", server=True)
            counts.succeeded(sink.runs, time.monotonic())
            board.free(*[run.entry for run in sink.runs])
            counts.flush()
            counts.publish_run_count()
            sink.runs.clear()
            sink.all.clear()
            clock.read("count")
            await self._tasks()
            clock.read("task")

    async def _tasks(self) -> None:
        loop = asyncio.get_running_loop()
        for _ in range(self._batch // 10):
            await asyncio.wait([loop.create_task(_nothing()) for _ in range(10)])


async def _nothing() -> None:
    pass


class _Clock:
    """Adds up the processor time that this process and its backend have used since the last reading."""

    def __init__(self, pid: int, spent: dict[tuple[str, str], float]) -> None:
        self._pid = pid
        self._spent = spent
        self._at = self._now()

    def read(self, part: str, *, server: bool = False) -> None:
        now = self._now()
        if self._spent:
            self._spent["worker", part] += now[0] - self._at[0]
            if server:
                self._spent["server", part] += now[1] - self._at[1]
        self._at = self._now()

    def _now(self) -> tuple[float, float]:
        return time.process_time(), machine.running_ns(self._pid) / 1e9
