"""A stream of signals is checked in batches, and delays no other timer."""

import asyncio
from types import SimpleNamespace
from typing import Any, cast

from supervisor.core.runtime.clock import DbClock
from supervisor.service.parent.idle_backoff import IdleBackoff
from supervisor.service.parent.maintenance import timers
from supervisor.settings import Settings
from tests.support.waiting import wait_until_async


async def test_a_signal_during_a_check_postpones_the_next_one_until_another_timer_is_announced(monkeypatch):
    checks, pauses, wait_at_most = [], [], timers.wait_at_most

    async def check(*_):
        checks.append(len(pauses))
        if len(checks) == 2:
            runner.handle_wait_notification(0.0)

    async def pause(event, _):
        pauses.append(len(checks))
        await wait_at_most(event, 3600)

    monkeypatch.setattr(timers, "wait_at_most", pause)
    monkeypatch.setattr(timers, "_CHECK_INTERVAL_S", 3600)
    periodic, idle = cast(Any, SimpleNamespace(run=check)), IdleBackoff(listening=lambda: False)
    runner = timers.TimerRunner(cast(Any, None), Settings(), periodic=periodic, clock=DbClock(), idle=idle)
    waits, idle_wait = [], idle.wait
    monkeypatch.setattr(idle, "wait", lambda *given: waits.append(len(checks)) or idle_wait(*given))
    running = asyncio.create_task(runner.run())
    try:
        await wait_until_async(lambda: waits)
        runner.handle_wait_notification(0.0)
        await wait_until_async(lambda: pauses)
        assert (checks, pauses) == ([0, 0], [2]), "a single signal is checked at once"
        runner.handle_notification(0.0)
        await wait_until_async(lambda: len(checks) == 3)
    finally:
        running.cancel()
        await asyncio.wait([running])
