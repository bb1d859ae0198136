"""The handlers of the mixer. `act` tells a job what to do. Acts that could go on for ever stop at `until`."""

import asyncio
import os
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

from supervisor import Backoff, Batch, Cancel, Ended, Job, Retry, Snooze, Unavailable, handler
from supervisor.errors import MessageTimeout, SignalTimeout

RELEASE: Final = "MIXER_RELEASE"
NEEDS: Final = ("api:0", "api:1", "api:2")
TIMEOUT_S: Final = 1.0
QUARANTINED: Final = "mix.quarantined"
"""It is in quarantine from the start. Crashes add other kinds."""


@handler("mix.follow_up")
async def follow_up(job: Job, ended: Ended) -> None:
    for step in reversed(ended.steps):
        await job.undo(step, asyncio.sleep, 0.01)


@handler("mix.alert")
async def alert(ended: Ended) -> None: ...


DECLARED: Final[dict[str, dict[str, Any]]] = {
    "mix.plain": {"when_dead": follow_up, "on_failure": alert},
    "mix.thread": {"aliases": ("mix.former",), "result_for": 5, "max_result_bytes": 100, "kill_after": 20,
                   "main_thread": int(os.environ.get(RELEASE, "0")) % 2 == 1},
    "mix.ordered": {"ordering_key": "o:{account}", "fair_key": "t:{tenant}", "on_dead": "hold", "max_attempts": 3},
    "mix.limited": {
        "concurrency_key": "c:{tenant}", "concurrency_limit": 2, "rate_key": "r:{tenant}", "rate_limit": 10,
        "rate_period": 1, "rate_cost": 1, "fair_key": "a:{account}", "fair_weight": 2, "max_crashes": 1,
    },
    "mix.unique": {"unique_key": "u:{account}:{tenant}", "queue": "narrow", "timeout": 20, "rehearse": True,
                   "steps": False},
    "mix.once": {"unique_key": "once:{account}", "unique_for": 2, "start_within": 3, "max_delay": 3600,
                 "unique_states": ("queued", "running", "done", "dead", "cancelled")},
    "mix.needy": {"needs": "api:{tenant}", "backoff": Backoff(0.05, 0.2), "retry_on": {KeyError: None}},
    "mix.batch": {"batch": 5, "batch_by": (), "batch_window": 0.2, "tags": ("mixed", "batch"), "when_dead": follow_up},
    "mix.steps": {"tags": ("steps", "of:{account}"), "when_dead": follow_up, "finish_within": 3600},
    "mix.versioned": {"version": 2, "when_dead": follow_up},
    "mix.isolated": {"isolated": True, "rate_key": "r:{tenant}", "rate_limit": 10, "rate_period": 1, "rate_cost": 1},
    "mix.reused": {"isolated": "reuse", "min_processes": 1, "max_processes": 2, "unique_key": "u:{account}:{tenant}"},
    QUARANTINED: {"ordering_key": "o:{account}"},
    "mix.computing": {},
    "mix.every": {"every": 2, "jitter": 1, "progress_timeout": 20, "payload": {"account": 98},
                  "isolated": True, "max_memory_mb": 500},
    "mix.cron": {"cron": "*/3 * * * * *", "tz": "Asia/Tokyo", "missed": 2, "payload": {"account": 99},
                 "ordering_key": "cron:{account}", "unique_key": "cron:{account}"},
}  # fmt: skip
"""The options of each kind. Each release also declares another priority."""


def _handler(kind: str) -> Callable[[Callable[..., Any]], Any]:
    return handler(kind, priority=int(os.environ.get(RELEASE, "0")) % 2, **DECLARED[kind])


def _end(job: Job, act: str, tenant: int, until: float) -> None:
    """End the run as *act* says."""
    early = time.time() < until
    if act == "fail" or (act == "flaky" and early):
        raise KeyError(act) if job.id % 2 else Retry(0.1)
    if act == "cancel":
        raise Cancel("as asked")
    if act == "snooze" and early:
        raise Snooze(0.3)
    if act == "away" and early:
        raise Unavailable(NEEDS[tenant], retry_after=None if job.id % 4 else "1")
    if act == "refused" and early:
        raise ConnectionRefusedError
    if act == "crash" and early:
        os._exit(3)
    if act == "spend":
        job.spent(3)


async def _run(job: Job, act: str, tenant: int, until: float) -> None:
    job.progress(0.5)
    await asyncio.sleep({"slow": 0.2, "hang": min(2 * TIMEOUT_S, until - time.time())}.get(act, 0.01))
    _end(job, act, tenant, until)
    if act == "write":
        async with job.transaction() as conn:
            await conn.execute("insert into mixer_written values (%s)", [job.id])


def _declare(kind: str) -> Any:
    async def run(job: Job, account: int, tenant: int = 0, act: str = "ok", until: float = 0.0) -> None:
        await _run(job, act, tenant, until)

    run.__qualname__ = kind
    return _handler(kind)(run)


@_handler("mix.thread")
def thread(job: Job, account: int, tenant: int = 0, act: str = "ok", until: float = 0.0) -> int:
    time.sleep(0.2 if act == "slow" else 0.01)
    _end(job, act, tenant, until)
    if act == "write":
        with job.transaction() as conn:
            conn.execute("insert into mixer_written values (%s)", [job.id])
            job.set_result(account)
    return account


@_handler("mix.computing")
async def computing(job: Job, account: int, tenant: int = 0, act: str = "ok", until: float = 0.0) -> None:
    for _ in range(6):
        end = time.thread_time() + 0.01
        while time.thread_time() < end:
            sum(range(1000))
        await asyncio.sleep(0)
    await _run(job, act, tenant, until)


@dataclass
class Item:
    account: int
    tenant: int = 0
    act: str = "ok"
    until: float = 0.0


@_handler("mix.batch")
async def batch(items: Batch[Item]) -> list[Exception | None]:
    await asyncio.sleep(0.02)
    ends: list[Exception | None] = []
    for job, item in zip(items.jobs, items, strict=True):
        try:
            _end(job, item.act, item.tenant, item.until)
        except Exception as error:
            ends.append(error)
        else:
            ends.append(None)
    return ends


@_handler("mix.steps")
async def steps(job: Job, account: int, tenant: int = 0, act: str = "ok", until: float = 0.0) -> None:
    async def first() -> None:
        job.stream().write(account)
        await asyncio.sleep(0.01)

    await job.step("first", first, timeout=60)
    if account % 3 == 0:
        await job.sleep("nap", 0.3)
        with suppress(MessageTimeout):
            await job.receive("word", 0.3)
    elif account % 3 == 1:
        with suppress(SignalTimeout):
            await job.wait_for(f"go:{account}", 1)
    else:
        await job.gather("parts", [HANDLERS["mix.plain"].new_job(account, act="slow") for _ in range(2)])
    await _run(job, act, tenant, until)


@_handler("mix.versioned")
async def versioned(job: Job, account: int, tenant: int = 0, act: str = "ok", until: float = 0.0) -> None:
    await steps.fn(job, account, tenant, act, until)


_OWN: Final = {one.kind: one for one in (thread, computing, batch, steps, versioned)}
HANDLERS: Final[dict[str, Any]] = {kind: _OWN.get(kind) or _declare(kind) for kind in DECLARED}
