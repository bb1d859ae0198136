"""In a flood of notifications the service polls for a while instead, and longer each time."""

import asyncio

import pytest

from supervisor.core.runtime.notify_throttle import (
    MAX_PAUSE_S,
    MAX_PER_S,
    MIN_PAUSE_S,
    POLL_EVERY_S,
    SLOWEST_POLL_S,
    NotifyThrottle,
)
from tests.support.waiting import wait_until_async

LOOK_S = 0.25  # the time between two looks on this clock


class Clock:
    at = 1000.0

    def __call__(self) -> float:
        return self.at


class Flooded:
    def __init__(self) -> None:
        self.clock = Clock()
        self.looks = 0
        self.changes: list[bool] = []
        self.floods = NotifyThrottle(poll=self._look, on_change=self._changed, now=self.clock)

    def _look(self) -> None:
        self.looks += 1
        self.clock.at += LOOK_S

    def _changed(self) -> None:
        self.changes.append(self.floods.paused)

    def hear(self, count: int, seconds: float) -> None:
        for _ in range(count):
            self.floods.handle_notification()
            self.clock.at += seconds / count

    async def pass_by(self) -> float:
        """Wait until the pause is over; how long it was."""
        began = self.clock.at
        await wait_until_async(lambda: not self.floods.paused, 60, "the pause is over")
        return self.clock.at - began


async def test_a_few_notifications_are_always_wanted() -> None:
    flooded = Flooded()
    for _ in range(60):
        flooded.hear(MAX_PER_S - 1, 1.0)
    assert flooded.changes == []


async def test_a_flood_switches_to_polling_for_ever_longer_periods() -> None:
    flooded = Flooded()
    running = asyncio.get_running_loop().create_task(flooded.floods.run())
    lengths = []
    for _ in range(5):
        flooded.hear(MAX_PER_S + 1, 0.1)
        assert flooded.floods.paused
        lengths.append(round(await flooded.pass_by(), 1))
    assert lengths == [2.0, 4.0, 8.0, 16.0, MAX_PAUSE_S]
    assert flooded.changes == [True, False] * 5
    assert flooded.looks == sum(lengths) / LOOK_S
    # Another flood, later, begins anew.
    flooded.clock.at += 100
    flooded.hear(MAX_PER_S + 1, 0.1)
    assert round(await flooded.pass_by(), 1) == MIN_PAUSE_S
    running.cancel()


async def test_empty_polls_back_off_and_a_found_job_resets_the_interval(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    flooded, found, slept = Flooded(), [False] * 6 + [True] + [False] * 2, list[float]()

    async def sleep(seconds: float) -> None:
        slept.append(seconds)
        if found:
            flooded.floods.note_poll_result(found.pop(0))
        await yielded(0)

    yielded = asyncio.sleep
    running = asyncio.get_running_loop().create_task(flooded.floods.run())
    flooded.hear(MAX_PER_S + 1, 0.1)
    with monkeypatch.context() as patched:
        patched.setattr("supervisor.core.runtime.notify_throttle.asyncio.sleep", sleep)
        while flooded.floods.paused:
            await yielded(0)
    slowest = SLOWEST_POLL_S
    assert slept == [POLL_EVERY_S, 0.02, 0.04, 0.08, slowest, slowest, slowest, POLL_EVERY_S]
    running.cancel()
