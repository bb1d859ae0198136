"""Recurring work of the parent."""

import asyncio
import time
from unittest.mock import AsyncMock, Mock

from psycopg.errors import InsufficientPrivilege, QueryCanceled

from supervisor.service.parent.health import HealthState
from supervisor.service.parent.periodic import Periodic
from tests.support.waiting import wait_until_async


async def test_work_that_is_wanted_soon_does_not_wait_for_its_turn() -> None:
    """Otherwise the jobs of a claim that was under way when its worker died would wait for the next sweep."""
    done: list[float] = []

    async def work() -> None:
        done.append(time.monotonic())

    soon = asyncio.Event()
    every = asyncio.ensure_future(Periodic(HealthState()).every(60.0, work, "tend", soon))
    await wait_until_async(lambda: len(done) == 1)
    await asyncio.sleep(0)
    soon.set()
    await wait_until_async(lambda: len(done) == 2, 2)
    for _ in range(100):
        soon.set()
        await asyncio.sleep(0)
    assert len(done) <= 3, "however often it is wanted, it leaves a pause"
    every.cancel()


async def test_a_timeout_is_an_error_only_if_it_recurs(monkeypatch):
    monkeypatch.setattr("supervisor.service.parent.periodic.log", log := Mock())
    periodic = Periodic(HealthState(), now=(clock := Mock()))
    errors = {0: QueryCanceled, 5: QueryCanceled, 40: QueryCanceled, 45: None, 100: QueryCanceled, 9000: QueryCanceled}
    for at, error in (errors | {9005: InsufficientPrivilege}).items():
        clock.return_value = at
        await periodic.run(AsyncMock(side_effect=error), "retention")
    assert [level for level, *_ in log.method_calls] == ["warning", "warning", "error", "error", "warning", "error"]
