"""Which of many supervisors claims a single job: the rule, and whole fleets in virtual time.

A simulated supervisor has the real notifications, waker, peers and deferred jobs. Its worker and its database are
stand-ins. There is no poll, so a job for which nobody is woken never starts.
"""

import asyncio
import json
import random
import time
from collections import Counter
from contextlib import asynccontextmanager
from types import SimpleNamespace

import psycopg
import pytest

from supervisor.core.db.queries import parent as parent_sql
from supervisor.core.model.claims import ServedQueues
from supervisor.core.runtime.clock import DbClock
from supervisor.errors import DatabaseUnavailable
from supervisor.service.parent.dispatch.deferred_jobs import RACED_JOBS, DeferredJobs
from supervisor.service.parent.dispatch.notifications import Notifications
from supervisor.service.parent.dispatch.peer_order import LONGEST_WAIT_S, SECOND_WAIT_S, Claimant, seconds_to_wait
from supervisor.service.parent.dispatch.peers import Peers
from supervisor.service.parent.dispatch.waker import Waker
from tests.support.virtual_time import in_virtual_time

TRIP_S = 0.001
MOST_DELAY_S = 0.1
ALL, ONLY_Q, ONLY_OTHER = (ServedQueues((name,)) for name in ("*", "q", "other"))
ALL_BUT_Q = ServedQueues(("*",), ("q",))


def waits(members, job_id, queue="q", kind="k"):
    return [seconds_to_wait(own, [m for m in members if m is not own], queue, kind, job_id) for own in members]


@pytest.mark.parametrize("size", [4, 5, 20, 101])
def test_each_job_has_one_first_and_one_second_and_nobody_waits_long(size):
    members = [Claimant(number, ALL) for number in random.Random(size).sample(range(2**62), size)]
    for job_id in (*range(1, 30), 2**63 - 1):
        first, second, *others = sorted(waits(members, job_id))
        assert (first, second) == (0, SECOND_WAIT_S)
        assert all(SECOND_WAIT_S < wait_s <= LONGEST_WAIT_S for wait_s in others)


@pytest.mark.parametrize("size", [1, 2, 3])
def test_up_to_three_supervisors_all_claim_at_once(size):
    few = [Claimant(number, ONLY_Q) for number in range(size)]
    assert waits(few, 7) == waits(few, 7, queue="other") == [0] * size
    strangers = [Claimant(10, ALL_BUT_Q), Claimant(11, ONLY_OTHER), Claimant(12, ONLY_OTHER)]
    assert waits(few + strangers, 7) == [0] * size + [None] * 3


def test_nobody_waits_for_peers_that_lack_the_kind():
    peers = [Claimant(number, ALL, {"other"}) for number in range(1, 20)]
    assert {seconds_to_wait(Claimant(0, ALL), peers, "q", "k", job_id) for job_id in range(40)} == {0}


@pytest.mark.parametrize("every", [1, 2, 3, 4, 5, 10, 19, 20, 21])
def test_every_nth_job_is_spread_over_all_supervisors(every):
    members = [Claimant(number, ALL) for number in range(20)]
    firsts = Counter(waits(members, job_id).index(0) for job_id in range(0, 400 * every, every))
    assert len(firsts) == 20
    assert max(firsts.values()) <= 2 * min(firsts.values())


def test_a_burst_of_one_job_for_each_supervisor_misses_at_most_one():
    members = [Claimant(number, ALL) for number in range(20)]
    for start in range(45):
        assert len({waits(members, job_id).index(0) for job_id in range(start, start + 20)}) >= 19


class Supervisor:
    """A supervisor with one worker. It is its own link, connection and worker."""

    load, is_computing, free_slots = 0, False, 10

    def __init__(self, world, queues=ALL, kinds=("k",), *, is_old=False):
        self.world, self.queues, self.kinds, self.is_old = world, queues, kinds, is_old
        self.id = world.rng.getrandbits(63)
        self.state = "well"  # or full, frozen, deaf; the others go on believing that it is well
        self.hungry, self.woken_at, self.wakes = True, 0.0, []
        self.answer_s, self.error = TRIP_S, None
        self.waker = Waker(workers=lambda: [self], clock=world.clock)
        quiet = SimpleNamespace(
            **dict.fromkeys(("announce", "record_activity", "handle_notification", "note_due"), lambda *_: None)
        )
        self.notifications = Notifications(
            kinds=SimpleNamespace(foreign=tuple({"k", "new"} - set(kinds))), waker=self.waker, clock=world.clock,
            **dict.fromkeys(("lanes", "poller", "suspects", "cancellations", "throttle", "idle", "heartbeat"), quiet),
        )  # fmt: skip
        self.tasks = []
        if not is_old:
            peers = Peers(self, "supervisor", self.id)
            own = Claimant(self.id, queues)
            deferred = DeferredJobs(
                self,
                "supervisor",
                own=own,
                peers=peers.for_job,
                is_computing=lambda: self.is_computing,
                free_slots=lambda: self.free_slots,
                waker=self.waker,
            )
            self.notifications.handle_single_job = deferred.handle_job
            self.tasks = [world.group.create_task(part.run()) for part in (peers, deferred)]
        world.supervisors.append(self)

    async def call(self, work):
        await asyncio.sleep(self.answer_s)
        if self.error:
            raise self.error
        return await work(self)

    def hear(self, payloads):
        if self.state in ("frozen", "deaf"):
            return
        if len(payloads) == 1:
            self.notifications.handle_notification(payloads[0])
        else:
            with self.waker.deferring_wakes():
                for payload in payloads:
                    self.notifications.handle_notification(payload)

    def wake(self, message):
        self.wakes.append(message)
        asyncio.get_running_loop().call_later(TRIP_S, self._claim, message.job)

    def _claim(self, job_id):
        world = self.world
        if self.state in ("well", "deaf"):
            world.statements["claim"] += 1
            for one in [job_id] if job_id else list(world.queued):
                job = world.queued.get(one)
                if job and self.queues.include(job.queue) and job.kind in self.kinds:
                    world.delays.append(time.monotonic() - world.queued.pop(one).at)
                    world.shares[self.id] += 1
        self.waker.mark_hungry(self, None)


class World:
    """The database and the producer."""

    def __init__(self, group, seed):
        self.group, self.rng = group, random.Random(seed)
        self.clock = DbClock(now=time.monotonic)
        self.supervisors, self.queued, self.last_id = [], {}, 0
        self.delays, self.shares, self.statements = [], Counter(), Counter()

    async def peers(self, conn, schema, *, parent):
        self.statements["peers"] += 1
        return [
            parent_sql.Peer(one.id, one.queues, " ".join(one.kinds))
            for one in self.supervisors
            if one.id != parent and not one.is_old
        ]

    async def kinds_by_digest(self, conn, schema, digests):
        self.statements["kinds"] += 1
        return {digest: frozenset(digest.split()) for digest in digests}

    async def unclaimed_jobs(self, conn, schema, ids):
        self.statements["check"] += 1
        return [job_id for job_id in ids if job_id in self.queued]

    def enqueue(self, queue="q", kind="k", *, count=1, priority=0, age_s=0.0):
        payloads = []
        for _ in range(count):
            self.last_id += 1
            self.queued[self.last_id] = SimpleNamespace(queue=queue, kind=kind, at=time.monotonic())
            job = {"queue": queue, "priorities": [priority], "kind": kind, "job": self.last_id}
            payloads.append(json.dumps({**job, "at": self.clock.now() - age_s}))
        for one in self.rng.sample(self.supervisors, len(self.supervisors)):
            one.hear(payloads)

    async def stream(self, per_s, jobs):
        """Enqueue so many jobs, and count only these."""
        self.forget()
        for _ in range(jobs):
            self.enqueue()
            await asyncio.sleep(self.rng.expovariate(per_s))
        await asyncio.sleep(1)
        assert not self.queued

    def forget(self):
        for counts in (self.delays, self.shares, self.statements, *(one.wakes for one in self.supervisors)):
            counts.clear()

    def remove(self, one):
        one.state = "frozen"
        self.supervisors.remove(one)
        for task in one.tasks:
            task.cancel()


@asynccontextmanager
async def fleet(size, seed=1):
    """A world in which so many supervisors know each other."""
    with pytest.MonkeyPatch.context() as patch:
        async with asyncio.TaskGroup() as group:
            world = World(group, seed)
            for name in ("peers", "kinds_by_digest", "unclaimed_jobs"):
                patch.setattr(parent_sql, name, getattr(world, name))
            for _ in range(size):
                Supervisor(world)
            await world.stream(60, 20)
            world.forget()
            yield world
            for one in list(world.supervisors):
                world.remove(one)


@pytest.mark.parametrize(("per_s", "most_checks"), [(60, 5), (300, 1.6)])
@in_virtual_time
async def test_twenty_supervisors_send_one_claim_for_a_job_and_few_checks(per_s, most_checks):
    async with fleet(20) as world:
        await world.stream(per_s, 600)

        assert world.statements["claim"] == 600
        assert world.statements["check"] < most_checks * 600
        assert world.statements["peers"] < 20 * (600 / per_s / 2 + 2)
        assert world.statements["kinds"] == 0
        assert max(world.delays) < 2 * TRIP_S
        assert set(world.shares.values()) <= {29, 30, 31}


@in_virtual_time
async def test_an_idle_fleet_sends_nothing_and_then_trusts_no_old_list():
    async with fleet(20) as world:
        await asyncio.sleep(5)
        world.forget()
        await asyncio.sleep(3600)
        assert not world.statements

        await world.stream(1, 1)
        assert (world.statements["claim"], world.statements["check"]) == (20, 0)


@in_virtual_time
async def test_three_supervisors_defer_nothing():
    async with fleet(3) as world:
        await world.stream(10, 100)
        assert world.statements["check"] == 0
        assert [len(one.wakes) for one in world.supervisors] == [100] * 3


@pytest.mark.parametrize("state", ["full", "frozen", "deaf"])
@pytest.mark.parametrize("failing", [1, 2, 10, 19])
@pytest.mark.parametrize("per_s", [3, 60])
@in_virtual_time
async def test_neighbours_that_fail_unnoticed_delay_few_jobs_and_none_for_long(state, failing, per_s):
    async with fleet(20) as world:
        for one in sorted(world.supervisors, key=lambda one: one.id)[:failing]:
            one.state = state
        await world.stream(per_s, 300)

        assert MOST_DELAY_S > max(world.delays) > SECOND_WAIT_S
        assert sum(delay_s > 2 * TRIP_S for delay_s in world.delays) < 30


@in_virtual_time
async def test_supervisors_that_compute_leave_jobs_to_the_others_but_take_them_if_all_compute():
    async with fleet(20) as world:
        for one in world.supervisors[:10]:
            one.is_computing = True
        await world.stream(60, 300)
        assert sum(world.shares[one.id] for one in world.supervisors[:10]) < 30

        await world.stream(60, RACED_JOBS)
        for one in world.supervisors:
            one.is_computing = True
        await world.stream(60, 300)
        assert max(world.delays) < MOST_DELAY_S


@in_virtual_time
async def test_the_race_ends_when_the_order_works_again():
    async with fleet(20) as world:
        for one in world.supervisors[1:]:
            one.state = "full"
        await world.stream(60, 50)
        for one in world.supervisors:
            one.state = "well"
        await world.stream(60, RACED_JOBS)

        await world.stream(60, 100)
        assert world.statements["claim"] == 100


@pytest.mark.parametrize(
    ("answer_s", "error"),
    [
        (0.019, None),
        (0.5, None),
        (3600, None),
        (TRIP_S, DatabaseUnavailable("the connection was lost")),
        (TRIP_S, psycopg.errors.InsufficientPrivilege("permission denied")),
    ],
)
@in_virtual_time
async def test_no_job_waits_for_a_check_that_is_slow_or_fails(answer_s, error):
    async with fleet(20) as world:
        last, *others = world.supervisors
        last.answer_s, last.error = answer_s, error
        for one in others:
            one.state = "frozen"
        await world.stream(60, 200)
        assert MOST_DELAY_S > max(world.delays) > SECOND_WAIT_S


@pytest.mark.parametrize(
    "how", [{"count": 2}, {"age_s": 0.3}, {"priority": 1000}], ids=["together", "late commit", "suspect"]
)
@in_virtual_time
async def test_other_notifications_wake_every_supervisor_at_once(how):
    async with fleet(20) as world:
        world.enqueue(**how)
        assert all(one.wakes for one in world.supervisors)


@in_virtual_time
async def test_a_job_for_later_wakes_every_supervisor_when_it_is_due():
    async with fleet(20) as world:
        world.enqueue(age_s=-1)
        await asyncio.sleep(0)
        assert all(one.waker._due_times for one in world.supervisors)
        for one in world.supervisors:
            one.waker.close()


@pytest.mark.parametrize(("priority", "by_id"), [(-1, False), (0, True), (1, True)])
@in_virtual_time
async def test_a_claim_by_id_passes_no_deferred_job_that_is_more_urgent(priority, by_id):
    async with fleet(20) as world:
        world.enqueue(priority=priority)
        world.enqueue(priority=0)
        named = {wake.job for one in world.supervisors for wake in one.wakes}
        assert named == {world.last_id - 1, world.last_id if by_id else None}


@pytest.mark.parametrize("queue", ["q", "other"])
@in_virtual_time
async def test_a_claim_by_id_does_not_take_the_last_slot_from_a_deferred_job(queue):
    """The later job could keep that slot for hours."""
    async with fleet(20) as world:
        for one in world.supervisors:
            one.free_slots = 1
        world.enqueue(queue)
        world.enqueue()
        assert {wake.job for one in world.supervisors for wake in one.wakes} == {world.last_id - 1, None}


@pytest.mark.parametrize("seed", range(8))
@in_virtual_time
async def test_in_a_fleet_that_keeps_changing_no_job_waits_while_one_supervisor_can_take_it(seed):
    async with fleet(1, seed) as world:
        rng = world.rng
        [steady] = world.supervisors
        Supervisor(world, kinds=("new",))
        reliable = list(world.supervisors)

        def add():
            queues, kinds = (
                rng.choice([ALL, ALL, ALL_BUT_Q, ONLY_Q, ONLY_OTHER]),
                rng.choice([("k",), ("k", "new"), ("new",)]),
            )
            Supervisor(world, queues, kinds, is_old=seed % 4 == 0 and rng.random() < 0.1)

        for _ in range(rng.randint(6, 25)):
            add()
        for _ in range(30):
            others = [one for one in world.supervisors if one not in reliable]
            change = rng.choice(["add", "remove", "well", "full", "frozen", "deaf", "slow"])
            for one in rng.sample(others, min(len(others), rng.choice([1, 1, 2, 5, len(others)]))):
                if change == "add":
                    if len(world.supervisors) < 30:
                        add()
                elif change == "remove":
                    world.remove(one)
                    add()
                elif change == "slow":
                    rng.choice([one, steady]).answer_s = rng.choice([TRIP_S, 0.015, 0.2])
                else:
                    one.state = change
                rng.choice([one, steady]).is_computing = rng.random() < 0.2
            per_s = rng.choice([2, 20, 60, 300])
            for _ in range(30):
                world.enqueue(
                    rng.choice(["q", "other"]), rng.choice(["k", "new"]),
                    count=rng.choice([1] * 20 + [3]), priority=rng.choice([0, 0, 0, 1]),
                )  # fmt: skip
                await asyncio.sleep(rng.expovariate(per_s))
        await asyncio.sleep(1)

        assert not world.queued
        assert max(world.delays) < MOST_DELAY_S
        assert world.statements["check"] > 0
