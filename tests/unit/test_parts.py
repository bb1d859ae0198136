"""The parts of the parent: one that ends does not end the others."""

import asyncio

from supervisor.service.parent.background_tasks import BackgroundTasks
from tests.support.waiting import wait_until_async


async def test_a_part_that_has_nothing_to_do_ends_nothing_else() -> None:
    """It returns; a part beside it goes on until all are stopped."""
    parts, turns, returned = BackgroundTasks(), 0, asyncio.Event()

    async def rests() -> None:
        returned.set()

    async def works() -> None:
        nonlocal turns
        while True:
            turns += 1
            await asyncio.sleep(0)

    parts.start("rests", rests)
    parts.start("works", works)
    await returned.wait()
    seen = turns
    await wait_until_async(lambda: turns > seen + 100, 10, "the other part goes on")
    await parts.stop()
    stopped_at = turns
    await asyncio.sleep(0)
    assert turns == stopped_at


async def test_a_part_that_fails_is_started_again() -> None:
    """Whatever it raised: the third start works."""
    parts, starts, works = BackgroundTasks(), 0, asyncio.Event()

    async def fails_twice() -> None:
        nonlocal starts
        starts += 1
        if starts < 3:
            raise ValueError(f"start {starts}")
        works.set()
        await asyncio.Event().wait()

    parts.start("fails", fails_twice, longest_pause_s=0.01)
    async with asyncio.timeout(10):
        await works.wait()
    await parts.stop()
    assert starts == 3
