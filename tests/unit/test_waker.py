"""Which worker is woken when: jobs, due times and answers are replayed without processes."""

import asyncio
from collections.abc import Callable

from supervisor.core.model.claims import Lane
from supervisor.core.runtime.clock import DbClock
from supervisor.service.parent.dispatch.waker import Waker
from supervisor.service.wire.messages import SetBack, Wake
from tests.support.sizes import within

DB_NOW = 1_800_000_000.0


class FakeWorker:
    def __init__(self, load: int = 0, *, hungry: bool = True) -> None:
        self.hungry = hungry
        self.woken_at = 0.0
        self.load = load
        self.wakes: list[Wake] = []

    def wake(self, message: Wake) -> None:
        self.wakes.append(message)


def clock() -> DbClock:
    now: Callable[[], float] = lambda: asyncio.get_running_loop().time()  # noqa: E731
    return DbClock(now=now, wall=lambda: DB_NOW)


def waker(*workers: FakeWorker) -> Waker:
    return Waker(workers=lambda: workers, clock=clock())


async def until(fact: Callable[[], bool], deadline_s: float = 5.0) -> None:
    async with asyncio.timeout(deadline_s):
        while not fact():
            await asyncio.sleep(0.005)


async def test_one_notice_wakes_one_worker_the_least_busy() -> None:
    busy, idle = FakeWorker(3), FakeWorker(1)
    made = waker(busy, idle)
    made.wake_for_job("q", [Lane("q", 0)], DB_NOW)
    assert (len(busy.wakes), len(idle.wakes)) == (0, 1)
    assert not idle.hungry
    made.close()


async def test_jobs_that_are_announced_together_are_not_claimed_by_id() -> None:
    workers = [FakeWorker() for _ in range(3)]
    made = waker(*workers)
    with made.deferring_wakes():
        made.wake_for_job("q", [Lane("q", 5)], DB_NOW - 30, 1)
        made.wake_for_job("q", [Lane("q", 0)], DB_NOW - 30, 2)
        assert not any(worker.wakes for worker in workers)
    sent = [(wake.job, {point.priority for point in wake.set_back}) for worker in workers for wake in worker.wakes]
    assert sent == [(None, {0, 5})] * 2
    made.close()


async def test_a_notice_that_meets_no_hungry_worker_is_kept_for_the_next() -> None:
    """A job committed just while the only worker's empty claim was under way starts at once."""
    worker = FakeWorker(hungry=False)
    made = waker(worker)
    made.wake_for_job("q", [Lane("q", 0)], DB_NOW)
    assert worker.wakes == []
    made.mark_hungry(worker, None)
    assert len(worker.wakes) == 1
    made.mark_hungry(worker, None)
    assert len(worker.wakes) == 1
    made.close()


async def test_a_kept_notice_waits_for_a_worker_that_may_be_woken() -> None:
    """A worker that does not know the foreign kinds yet would claim their jobs."""
    worker, may = FakeWorker(), list[FakeWorker]()
    made = Waker(workers=lambda: may, clock=clock())
    made.wake_for_job("q", [Lane("q", 0)], DB_NOW - 30)
    made.mark_hungry(worker, None)
    assert worker.wakes == []
    may.append(worker)
    made.mark_hungry(worker, None)
    assert len(worker.wakes) == 1
    made.close()


async def test_a_late_commit_says_how_far_to_look_back() -> None:
    worker = FakeWorker()
    made = waker(worker)
    made.wake_for_job("q", [Lane("q", 0), Lane("q", 7)], DB_NOW - 30)
    assert worker.wakes[0].set_back == (
        SetBack("q", 0, int((DB_NOW - 30) * 1e6) - 1),
        SetBack("q", 7, int((DB_NOW - 30) * 1e6) - 1),
    )
    made.close()


async def test_all_workers_that_join_a_late_backlog_learn_where_it_begins() -> None:
    """If only the first one did, the others would find nothing or run the last jobs first."""
    first, second, third, last = workers = [FakeWorker() for _ in range(4)]
    made = waker(*workers)
    made.wake_for_job("q", [Lane("q", 0)], DB_NOW - 30)
    made.wake_another(first)
    made.wake_another(first)
    assert first.wakes[0].set_back == second.wakes[0].set_back == third.wakes[0].set_back != ()
    made.mark_hungry(third, None)
    made.wake_another(first)
    made.wake_another(second)
    assert third.wakes[1] == last.wakes[0] == Wake(), "it was read to its end"
    made.close()


async def test_a_later_job_wakes_when_it_is_due_and_not_before() -> None:
    worker = FakeWorker()
    made = waker(worker)
    loop = asyncio.get_running_loop()
    started = loop.time()
    made.wake_for_job("q", [Lane("q", 0)], DB_NOW + 0.2)
    assert worker.wakes == []
    await until(lambda: bool(worker.wakes))
    assert loop.time() - started >= 0.19
    made.close()


async def test_a_worker_that_does_not_answer_does_not_keep_the_job_waiting() -> None:
    """A stopped worker looks hungry for ever: another one is woken after 100 ms."""
    stopped, other = FakeWorker(0), FakeWorker(1)
    made = waker(stopped, other)
    made.wake_for_job("q", [Lane("q", 0)], DB_NOW)
    assert len(stopped.wakes) == 1
    await until(lambda: len(other.wakes) == 1)
    made.close()


async def test_a_full_claim_wakes_another_and_never_the_same() -> None:
    full, idle = FakeWorker(hungry=False), FakeWorker()
    made = waker(full, idle)
    made.wake_another(full)
    assert (len(full.wakes), len(idle.wakes)) == (0, 1)
    made.wake_another(full)
    assert (len(full.wakes), len(idle.wakes)) == (0, 1)
    made.close()


async def test_a_job_that_a_full_worker_passes_on_is_kept_for_a_worker_that_is_claiming_by_id() -> None:
    """That worker reads no lane, not even when its job ends, so the second job would wait for the poll."""
    idle, full = FakeWorker(0), FakeWorker(1)
    made = waker(idle, full)
    made.wake_for_job("q", [Lane("q", 0)], DB_NOW, 1)
    made.wake_for_job("q", [Lane("q", 0)], DB_NOW, 2)
    made.wake_another(full)
    made.mark_hungry(idle, None)
    assert [wake.job for wake in idle.wakes] == [1, None]
    made.wake_another(idle)
    made.mark_hungry(full, None)
    assert (len(idle.wakes), len(full.wakes)) == (2, 1), "busy workers claim again by themselves"
    made.close()


async def test_due_times_are_bounded_and_the_earliest_survive() -> None:
    worker = FakeWorker()
    made = waker(worker)
    made.schedule_wake(0.1)
    for n in range(5000):
        made.schedule_wake(100 + n / 100)
    await until(lambda: bool(worker.wakes))
    made.close()


async def test_jobs_that_wait_for_a_place_are_looked_for_again_within_a_second_by_one_worker() -> None:
    """No notification may come: the worker that frees the permit may be on another node, busy or dead."""
    one, two = FakeWorker(), FakeWorker()
    made = waker(one, two)
    loop = asyncio.get_running_loop()
    started = loop.time()
    made.mark_hungry(one, None, True)
    made.mark_hungry(two, None, True)
    await until(lambda: bool(one.wakes or two.wakes))
    assert 0.3 < loop.time() - started < within(1, busy_s=5)
    assert len(one.wakes) + len(two.wakes) == 1
    made.mark_hungry(one, None)
    made.close()


async def test_a_paced_worker_is_woken_only_if_no_other_is_hungry() -> None:
    paced, other = FakeWorker(1), FakeWorker(5)
    made = waker(paced, other)
    made.mark_paced(paced, found=False)
    for expected in ((0, 1), (1, 1)):
        made.wake_for_job("q", [Lane("q", 0)], DB_NOW)
        assert (len(paced.wakes), len(other.wakes)) == expected
    made.close()


async def test_jobs_that_a_paced_worker_leaves_go_to_the_next_worker_that_is_not_paced() -> None:
    first, second, busy = FakeWorker(), FakeWorker(), FakeWorker(hungry=False)
    made = waker(first, second, busy)
    made.mark_paced(second, found=False)
    made.wake_for_job("q", [Lane("q", 0)], DB_NOW - 30)
    made.mark_paced(first, found=False)
    assert (len(first.wakes), second.wakes, busy.wakes) == (1, [], [])
    made.mark_hungry(busy, None)
    assert [wake.set_back for wake in busy.wakes] == [first.wakes[0].set_back]
    made.close()


async def test_a_slow_search_behind_the_marks_is_not_repeated_forever() -> None:
    """A large backlog of a paused or foreign kind takes longer to skip than a worker has to answer."""
    worker = FakeWorker()
    made = waker(worker)
    made.wake_for_job("q", [Lane("q", 0)], DB_NOW - 30)
    for _ in range(2):
        await asyncio.sleep(0.15)
        made.mark_hungry(worker, None)
    assert [bool(wake.set_back) for wake in worker.wakes] == [True, True, False]
    made.close()
