"""Which worker runs suspects alone, and when."""

import asyncio
from collections.abc import Callable
from typing import Any

from supervisor.parent.workers.crash_suspects import SuspectTurns
from supervisor.wire.messages import Isolate, Isolated


class Worker:
    def __init__(self, pid: int, *, load: int = 0, hungry: bool = False):
        self.pid, self.load, self.hungry = pid, load, hungry
        self.asked: list[Isolate] = []

    def tell(self, message: Isolate):
        self.asked.append(message)


async def settled():
    """Let timers without a delay ring."""
    await asyncio.sleep(0.02)


def run(story: Callable[[list[Any], list[bool], SuspectTurns], Any], *, processes: int = 4):
    async def main():
        workers: list[Any] = [Worker(pid, load=3) for pid in range(1, processes)]
        expecting = [True]
        turns = SuspectTurns(workers=lambda: workers, expecting=lambda: expecting[0], processes=processes)
        try:
            await story(workers, expecting, turns)
        finally:
            turns.close()

    asyncio.run(main())


def test_the_worker_that_replaces_the_dead_one_runs_its_suspects_first():
    async def story(workers: list[Any], expecting: list[bool], turns: SuspectTurns):
        turns.recovered(0.0, False)
        await settled()
        assert not any(worker.asked for worker in workers), "a busy worker was asked, though a new one comes"
        new = Worker(9)
        workers.append(new)
        expecting[0] = False
        turns.fresh(new)
        assert len(new.asked) == 1
        await asyncio.sleep(0.6)
        assert [len(worker.asked) for worker in workers] == [0, 0, 0, 1], "more than a quarter of the workers"

    run(story)


def test_a_new_worker_takes_the_jobs_that_go_on_before_suspects():
    async def story(workers: list[Any], expecting: list[bool], turns: SuspectTurns):
        turns.recovered(0.0, True)
        new = Worker(9)
        await settled()
        turns.fresh(new)
        assert not new.asked
        assert sum(len(worker.asked) for worker in workers) == 1, "the suspects wait for nothing else"

    run(story)


def test_if_no_new_worker_comes_a_busy_one_is_asked():
    async def story(workers: list[Any], expecting: list[bool], turns: SuspectTurns):
        turns.recovered(0.0, False)
        async with asyncio.timeout(5):
            while not any(worker.asked for worker in workers):
                await asyncio.sleep(0.01)

    run(story)


def test_spells_are_short_if_few_workers_are_left_for_ordinary_jobs():
    spells = {}
    for processes in (1, 3, 4):

        async def story(workers: list[Any], expecting: list[bool], turns: SuspectTurns, processes: int = processes):
            expecting[0] = False
            workers[:] = [Worker(1, hungry=True)]
            turns.due()
            spells[processes] = workers[0].asked[0].spell_s
            turns.answered(workers[0], Isolated(True, 0))

        run(story, processes=processes)
    assert spells[1] == spells[3] < spells[4]
