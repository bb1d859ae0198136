"""Which worker is asked to claim a suspect, and whether it hands the suspect over or runs it itself."""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from supervisor.core.runtime.callbacks import Callbacks
from supervisor.core.runtime.platform.cgroup import usable_cpus
from supervisor.service.parent.workers.isolation.crash_suspects import SuspectTurns
from supervisor.service.wire.messages import Isolate, Isolated


class Worker:
    def __init__(self, number, load):
        self.number, self.load, self.hungry, self.retiring = number, load, False, False
        self.asked = []

    def send(self, message):
        self.asked.append(message)


class World:
    """Stands for the fleet, the extra workers and their loans."""

    def __init__(self, *loads, slots=10):
        self.workers = [Worker(number, load) for number, load in enumerate(loads)]
        self.on_suspects, self.on_isolated, self.on_gone, self.on_room = (Callbacks() for _ in range(4))
        self.on_extra_ready = Callbacks()
        self.starting, self.has_worker_for_suspect, self.suspects_are_long = 0, False, False
        self.loans = self
        self.lent = dict.fromkeys(range(len(loads)), 0)
        self.lacks = None
        self.has_quarantine_workers = False
        this: Any = self
        self.turns = SuspectTurns(this, this, SimpleNamespace(count=slots), lambda: len(loads))

    def ready(self):
        return self.workers

    def count(self, role):
        return sum(self.lent.values())

    @property
    def suspect_slots(self):
        return self.count(None)

    async def due(self, *, at_risk=False):
        """Report suspects, and wait for the database's answer."""
        answered = asyncio.Event()

        async def answer():
            answered.set()
            return at_risk

        self.turns.note_due()
        watch = asyncio.create_task(self.turns.watch_risk(SimpleNamespace(run=lambda work, _: work()), answer))
        await asyncio.wait_for(answered.wait(), 10)
        watch.cancel()

    def suspect_slots_of(self, number):
        return self.lent[number]

    slots_lent_by = suspect_slots_of

    def shortage(self, *, is_first):
        return self.lacks

    def make_room(self):
        return self.has_quarantine_workers

    def hands_over(self, worker):
        self.lent[worker.number] += 1
        self.on_isolated(worker, Isolated(True))

    def asked(self):
        return [len(worker.asked) for worker in self.workers]


async def test_the_least_busy_worker_is_asked_until_no_suspect_is_left():
    world = World(5, 3, 9)
    await world.due()
    await world.due()
    assert world.workers[1].asked == [Isolate(here=False)]

    world.hands_over(world.workers[1])
    world.on_isolated(world.workers[1], Isolated(False))
    world.on_room()

    assert world.asked() == [0, 2, 0]


async def test_suspects_leave_one_slot_to_ordinary_jobs():
    world = World(0, slots=3)
    await world.due()
    for _ in range(2):
        world.hands_over(world.workers[0])
    assert world.asked() == [2]

    world.lent[0] -= 1
    world.on_room()

    assert world.asked() == [3]


@pytest.mark.parametrize("by", ["a suspect", "a quarantine worker"])
async def test_no_regular_worker_is_emptied_while_the_room_is_only_in_use(by):
    world = World(0)
    world.lacks, world.lent[0], world.has_quarantine_workers = "full", int(by == "a suspect"), by != "a suspect"
    await world.due()
    assert world.asked() == [0]

    world.lacks = None
    world.on_room()

    assert world.workers[0].asked == [Isolate(here=False)]


async def test_without_extra_workers_ordinary_jobs_get_a_turn_between_two_suspects():
    world = World(4, 2)
    world.lacks = "turned off"
    await world.due()
    assert world.workers[1].asked == [Isolate(here=True)]

    world.on_isolated(world.workers[1], Isolated(True))
    assert world.asked() == [0, 1]
    world.workers[1].hungry = True
    world.turns.note_worker_idle(world.workers[1])

    assert world.asked() == [0, 2]


@pytest.mark.parametrize(("workers", "at_once"), [(1, 1), (7, 1), (8, 2)])
async def test_few_suspects_run_at_once_while_a_lost_machine_would_make_one_dead(workers, at_once):
    world = World(*[0] * workers)
    await world.due(at_risk=True)
    for worker in world.workers[:at_once]:
        world.hands_over(worker)
    assert sum(world.asked()) == at_once

    await world.due(at_risk=False)

    assert sum(world.asked()) == at_once + 1


async def test_no_more_workers_start_at_once_than_there_are_cores():
    world = World(0)
    world.starting = usable_cpus()
    await world.due()
    world.hands_over(world.workers[0])
    assert world.asked() == [1]

    world.starting -= 1
    world.on_extra_ready(None)

    assert world.asked() == [2]
