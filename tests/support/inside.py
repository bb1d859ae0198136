"""A worker's exchange, executor and session on a real database, in the test's own process and on its own loop.

Tests use it to intervene between two steps of a worker. `runs` has the executor's runs, and `board` shows what a
parent would see. Whole processes are in service.py.
"""

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from types import SimpleNamespace
from typing import Any

from supervisor.core.db.connections.handler_pools import HandlerPools
from supervisor.core.db.connections.link import Link
from supervisor.core.features.needs.worker import KnownNeeds
from supervisor.core.metrics import metrics
from supervisor.core.model.claims import Lane, Mark, mark_at
from supervisor.core.model.handler import registry
from supervisor.service.wire.scoreboard import Scoreboard
from supervisor.service.worker.claiming.claim_loop import ClaimLoop
from supervisor.service.worker.claiming.claim_order import LaneMarks
from supervisor.service.worker.common import WorkerCommon
from supervisor.service.worker.results.run_metrics import RunMetrics
from supervisor.service.worker.running.executor import Executor, Sink
from supervisor.service.worker.running.start_recorder import StartRecorder
from supervisor.service.worker.services.shared_services import SharedServices
from supervisor.service.worker.services.transactions import Transactions
from supervisor.service.worker.state.recycling import WorkerLimits
from supervisor.service.worker.state.session import Session
from supervisor.settings import Settings
from supervisor.workflows.worker.step_store import StepStore


@dataclass(frozen=True, slots=True)
class Inside:
    """The parts, wired as in a worker."""

    board: Scoreboard
    link: Link
    session: Session
    claim_loop: ClaimLoop
    executor: Executor
    marks: LaneMarks
    limits: WorkerLimits
    short_claims: list[tuple[float | None, bool, bool]]
    """What it would have told its parent after each claim that took all due jobs."""

    def can_claim(self) -> bool:
        """Whether a wake would lead to a claim at once. A real worker also observes its jobs when it is woken."""
        self.executor.pacer.observe()
        return self.claim_loop.plan() is not None


@asynccontextmanager
async def worker(conninfo: str, recorded: frozenset[str] = frozenset(), **settings: Any) -> AsyncIterator[Inside]:
    """A worker that takes what is in the queue "default"; its session is open. It leaves and puts nothing back."""
    given = Settings(**{"processes": 2, "concurrency": 4, "prefetch": 0, "statement_timeout_s": 5.0, **settings})
    board = Scoreboard.create(1024)
    link = Link(conninfo, name="inside", statement_timeout_s=given.statement_timeout_s, connect_timeout_s=5.0)
    size = given.least_pool_size
    pools = HandlerPools(conninfo, name="inside handler", size=size, timeout_s=30.0, connect_timeout_s=5.0)
    session = Session(
        link, given.schema_, parent=0, name="inside/0", lease_s=given.lease_s, board=board, recorded_kinds=recorded
    )
    counts = RunMetrics(metrics(), board)
    marks = LaneMarks({"*": 1}, random.Random(1), ageing_s=given.ageing_s)
    marks.publish([(Lane("default", 0), Mark(mark_at(0), 0))])
    needs = KnownNeeds(link, given.schema_)
    short_claims: list[tuple[float | None, bool, bool]] = []
    recorder = StartRecorder(link, given.schema_, session)

    def stop_claiming() -> None:
        claim_loop.stop_claiming()

    limits = WorkerLimits(given, registry(), stop_claiming=stop_claiming, recycle=lambda _: None)

    def make_executor(sink: Sink) -> Executor:
        return Executor(
            common,
            SharedServices(
                Transactions(pools, given.schema_, 2, lambda: session.id),
                lambda *_: None,
                StepStore(link, given.schema_, lambda: session.id),
                registry(),
            ),
            sink,
            needs=needs,
            recorder=recorder,
            limits=limits if given.max_jobs else None,
        )

    common = WorkerCommon(given, registry(), board, counts, link, session)
    reports = SimpleNamespace(
        short=lambda *report: short_claims.append(report), full=lambda: None, paced=lambda _: None
    )
    claim_loop = ClaimLoop(common, make_executor, recorder, marks, reports)
    await session.open()
    running = asyncio.get_running_loop().create_task(claim_loop.run())
    try:
        claim_loop.wake()
        yield Inside(board, link, session, claim_loop, claim_loop.executor, marks, limits, short_claims)
    finally:
        claim_loop.stop_claiming()
        claim_loop.close()
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)
        await link.close()
        await pools.close()
        board.close()
