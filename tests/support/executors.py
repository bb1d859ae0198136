"""An executor in the test's process, with handlers and claimed jobs for it, without a database."""

import asyncio
import time
from collections.abc import Iterator
from dataclasses import dataclass
from types import SimpleNamespace
from typing import Any, cast

import pytest

from supervisor import Batch, Job, Snooze, handler
from supervisor.core.features.needs.worker import KnownNeeds
from supervisor.core.metrics import metrics
from supervisor.core.model.claims import ClaimedJob
from supervisor.core.model.handler import registry
from supervisor.service.wire.scoreboard import Scoreboard
from supervisor.service.worker.common import WorkerCommon
from supervisor.service.worker.results.run_metrics import RunMetrics
from supervisor.service.worker.running.executor import Executor
from supervisor.service.worker.services.shared_services import SharedServices
from supervisor.service.worker.state.run import Run
from supervisor.settings import Settings

calls: list[list[str]] = []
threads_ran: list[int] = []


class Returned:
    """What came back, in order."""

    def __init__(self) -> None:
        self.runs: list[Run] = []
        self.groups: list[list[int]] = []
        self.made_room = 0

    def returned(self, *runs: Run) -> None:
        self.runs += runs
        self.groups.append([run.job.id for run in runs])

    def room_made(self) -> None:
        self.made_room += 1

    def pace_changed(self) -> None:
        pass

    def events(self) -> list[tuple[int, str]]:
        return [(run.job.id, run.outcome.event if run.outcome else "") for run in self.runs]


@pytest.fixture
def board() -> Iterator[Scoreboard]:
    made = Scoreboard.create(1024)
    yield made
    made.close()


def common(board, slots, prefetch, kill_after_s=5.0):
    """The parts of one worker among two, which does not pace, and whose lease never ends."""
    given = {"concurrency": slots, "prefetch": prefetch, "kill_after_s": kill_after_s, "processes": 2, "pacing": False}
    session = SimpleNamespace(lease_until=lambda: float("inf"))
    return WorkerCommon(Settings(**given), registry(), board, RunMetrics(metrics(), board), None, session)


def executor(board, sink, slots=4, prefetch=4, kill_after_s=5.0, **more):
    return Executor(
        common(board, slots, prefetch, kill_after_s),
        SharedServices(cast(Any, None), lambda *_: None, cast(Any, None)),
        sink,
        needs=KnownNeeds(cast(Any, None), "supervisor"),
        **more,
    )


def claimed(job_id: int, kind: str = "x.wait", **changed: Any) -> ClaimedJob:
    now = time.time()
    facts: dict[str, Any] = {
        "id": job_id,
        "token": 1,
        "kind": kind,
        "queue": "default",
        "priority": 0,
        "payload": "{}",
        "headers": "{}",
        "attempt": 1,
        "max_attempts": 3,
        "crashes": 0,
        "suspect": False,
        "timeout_s": None,
        "created_at": now,
        "run_at": now,
    }
    return ClaimedJob(**{**facts, **changed})


@handler("x.wait")
async def wait() -> None:
    await asyncio.sleep(60)


@handler("x.short")
async def short() -> None:
    await asyncio.sleep(0)


@handler("x.thread")
def in_thread(job: Job) -> None:
    threads_ran.append(job.id)


@dataclass
class Item:
    what: str = ""


@handler("x.together", batch=3, timeout=5)
async def together(items: Batch[Item]) -> list[object]:
    calls.append([item.what for item in items])
    if "wait" in calls[-1]:
        await asyncio.sleep(60)
    if "raise" in calls[-1]:
        raise KeyError("all")
    return [ValueError("bad") if item.what == "bad" else Snooze(60) if item.what == "later" else None for item in items]
