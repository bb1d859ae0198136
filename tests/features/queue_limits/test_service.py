"""Running services keep pauses and cluster-wide limits of queues, even when workers die.

    t.sleep writes (start, done) by a connection of its own --> effects <-- killed: what the test ended, before it did

From these rows the most jobs that ran at one time is known without asking the service.

Elsewhere: the rules in the database (test_sql.py); fault, then claim: the bounds are lease + reaper
interval for a lost node, a second for everything else; a busy machine is allowed more.
"""

import random
import time
from collections.abc import Callable

import pytest

from tests.support import proc
from tests.support.database import Database
from tests.support.jobs import enqueue
from tests.support.overlaps import NOTIFIED, kill, most_at_once, starts
from tests.support.service import Service
from tests.support.sizes import FULL, within
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

Start = Callable[..., Service]
LEASE_S = 3.0
REAP_S = 0.5
NOISE_S = within(3.0, busy_s=8.0)
A_SECOND_S = within(1.2, busy_s=9.0)  # includes the claim and the start of a job
CHAOS_JOBS, CHAOS_KILLS = (1000, 60) if FULL else (100, 8)
QUICK = {"lease_s": LEASE_S, "reap_every_s": REAP_S, "retry_base_s": 0.05}


def limit(db: Database, most: int, queue: str = "q") -> None:
    db.rows("select supervisor.set_queue(%s, max_running => %s)", [queue, most])


@pytest.mark.parametrize("most", [1, 3])
def test_jobs_of_killed_workers_run_again_and_then_the_next_one(db: Database, service: Start, most: int) -> None:
    """Limit 1, SIGKILL during the job; limit 3, three of them at once."""
    service(processes=3, concurrency=1, **QUICK, **NOTIFIED)
    limit(db, most)
    first = enqueue(db, "t.sleep", {"seconds": 3600.0}, count=most, queue="q")
    wait_until(lambda: len(starts(db)) == most, 20, "they run")
    last = enqueue(db, "t.sleep", {"seconds": 0.0}, count=2, queue="q")
    db.execute("update supervisor.job set payload = '{\"seconds\": 0.3}' where id = any(%s)", [first])
    killed = time.monotonic()
    for pid in {pid for _, pid in starts(db)}:
        kill(db, pid)
    db.wait_for("select count(*)::int from supervisor.history", most + 2, 20)
    assert time.monotonic() - killed < LEASE_S + REAP_S + NOISE_S
    ran = [job for job, _ in starts(db)]
    assert sorted(ran) == sorted(first * 2 + last)
    assert most_at_once(db) == most
    assert {row[0] for row in db.rows("select crashes from supervisor.jobs where id = any(%s)", [first])} == {1}


@pytest.mark.parametrize("most", [1, 3])
def test_jobs_of_a_lost_node_free_their_places_within_lease_and_reaper_interval(
    db: Database, service: Start, most: int
) -> None:
    """No process of the node is left to return its permits, and another node waits for them."""
    lost = service(name="lost", processes=most, concurrency=1, **QUICK)
    limit(db, most)
    first = enqueue(db, "t.sleep", {"seconds": 3600.0}, count=most, queue="q")
    wait_until(lambda: len(starts(db)) == most, 20, "they run")
    [last] = enqueue(db, "t.sleep", {"seconds": 0.0}, queue="q")
    db.execute("update supervisor.job set payload = '{\"seconds\": 0}' where id = any(%s)", [first])
    # It polls: the lost supervisor may have put jobs back without a notification.
    service(name="left", processes=most, concurrency=1, poll_every_s=1.0, **QUICK)

    def gone() -> bool:
        for process in lost.processes():
            proc.kill(process.pid)
        return not lost.processes() and not lost.alive

    wait_until(gone, 10, "no process is left")
    died = time.monotonic()
    db.wait_for("select count(*)::int from supervisor.history", most + 1, 20)
    took = time.monotonic() - died
    print(f">>> {most + 1} jobs done {took:.1f} s after the death of the node")
    assert took < LEASE_S + REAP_S + NOISE_S
    assert sorted(job for job, _ in starts(db)) == sorted([*first * 2, last])


@pytest.mark.timeout(600 if FULL else 180)
def test_two_services_never_exceed_a_limit_while_workers_are_killed(db: Database, service: Start) -> None:
    """With neighbours in other queues, so that some deaths leave suspects; jobs of both ways to run."""
    # No lease passes meanwhile: a job that is interrupted for that leaves no note of its end.
    services = [service(name=f"s{n}", processes=2, concurrency=4, retry_base_s=0.05) for n in range(2)]
    limit(db, 3)
    for kind in ("t.sleep", "t.sleep_sync"):
        enqueue(db, kind, {"seconds": 0.05}, count=CHAOS_JOBS // 2, queue="q", max_crashes=1000)
        enqueue(db, kind, {"seconds": 0.02}, count=CHAOS_JOBS // 2, queue="free", max_crashes=1000)
    rng = random.Random(17)
    leased: list[int] = []

    def gone_on(starts_before: int) -> bool:
        leased.append(db.value("select count(*)::int from supervisor.job where queue = 'q' and lease is not null"))
        return len(starts(db)) >= starts_before + 3 or db.statuses().keys() == {"done"}

    for _ in range(CHAOS_KILLS):
        before = len(starts(db))
        wait_until(lambda before=before: gone_on(before), 30, "jobs go on")  # type: ignore[misc]
        workers = sorted(rng.choice(services).workers().values())
        if workers:
            kill(db, rng.choice(workers))
    wait_until(lambda: gone_on(10**9), 400 if FULL else 90, "all jobs are done")
    assert db.value("select count(*)::int from supervisor.history") == 2 * CHAOS_JOBS
    assert max(leased) == 3
    assert most_at_once(db) == 3
    assert most_at_once(db, "free") > 3
    assert len(starts(db)) > 2 * CHAOS_JOBS, "no run was cut short: nothing was shown"


def test_a_place_that_another_node_frees_is_taken_within_a_second(db: Database, service: Start, tmp_path) -> None:
    """The first worker goes on with another queue, and the waiting node gets no notification."""
    service(name="a", processes=1, concurrency=1, queues="q,other", **NOTIFIED)
    limit(db, 1)
    [first] = enqueue(db, "t.wait", {"file": str(tmp_path / "end"), "then_s": 0.5}, queue="q")
    wait_until(lambda: len(starts(db)) == 1, 20, "it runs")
    service(name="b", processes=1, concurrency=1, queues="q", **NOTIFIED)
    enqueue(db, "t.sleep", {"seconds": 30.0}, queue="other", priority=-100)
    [second] = enqueue(db, "t.sleep", {"seconds": 0.0}, queue="q")
    (tmp_path / "end").touch()
    db.wait_for("select count(*)::int from effects where note = 'done' and job_id = %s", 1, 20, [second])
    waited = db.value(
        "select extract(epoch from b.at - a.at)::float8 from effects a, effects b"
        " where a.job_id = %s and a.note = 'done' and b.job_id = %s and b.note = 'start'",
        [first, second],
    )
    assert waited < A_SECOND_S


def test_many_jobs_of_a_limited_queue_fill_every_worker_at_once(db: Database, service: Start) -> None:
    """No worker takes more jobs than it has slots. The others are woken for the rest before any poll."""
    service(processes=4, concurrency=2, **NOTIFIED)
    limit(db, 8)
    enqueue(db, "t.sleep", {"seconds": 2.0}, count=12, queue="q")
    wait_until(lambda: len(starts(db)) == 8, 20, "as many run as may")
    first, last = db.rows("select min(at), max(at) from effects where note = 'start'")[0]
    assert (last - first).total_seconds() < 2.0
    assert len({pid for _, pid in starts(db)}) == 4
    db.wait_for("select count(*)::int from supervisor.history", 12, 20)
    assert most_at_once(db) == 8


def test_pause_and_resume_are_effective_within_a_second_everywhere(db: Database, service: Start) -> None:
    for name in ("a", "b"):
        service(name=name, processes=1, concurrency=2, prefetch=20, **NOTIFIED)
    enqueue(db, "t.sleep", {"seconds": 0.05}, count=200, queue="q")
    wait_until(lambda: len({pid for _, pid in starts(db)}) == 2, 20, "both run some")
    db.rows("select supervisor.pause_queue('q', by => 'test')")
    paused = db.value("select paused_at from supervisor.queue")
    db.wait_for("select count(*)::int from supervisor.job where lease is not null", 0, 5)
    ran = len(starts(db))
    assert ran < 200
    late = db.value(
        "select count(*)::int from effects where note = 'start' and at > %s + %s * interval '1 s'",
        params=[paused, A_SECOND_S],
    )
    assert late == 0
    # Others run, jobs can be added, and none of the paused ones has started meanwhile.
    enqueue(db, "t.sleep", {"seconds": 0.0}, count=5, queue="q")
    enqueue(db, "t.sleep", {"seconds": 0.0}, count=5, queue="other")
    db.wait_for("select count(*)::int from supervisor.history where queue = 'other'", 5, 20)
    assert len(starts(db)) == ran + 5

    resumed = db.value("select clock_timestamp() from supervisor.resume_queue('q')")
    wait_until(lambda: len({pid for _, pid in starts(db)[ran + 5 :]}) == 2, 20, "both go on")
    first = db.value("select min(at) from effects where note = 'start' and at > %s", [resumed])
    assert (first - resumed).total_seconds() < A_SECOND_S
    db.wait_for("select count(*)::int from supervisor.history where queue = 'q'", 205, 60)


def test_a_new_limit_counts_what_runs_and_a_raised_one_is_used(db: Database, service: Start) -> None:
    running = service(processes=2, concurrency=4, **NOTIFIED)
    enqueue(db, "t.sleep", {"seconds": 4.0}, count=4, queue="q")
    wait_until(lambda: len(starts(db)) == 4, 20, "they run")
    limit(db, 5)
    running.wait_event("queue.counted", 20, queue="q")
    assert db.value("select cardinality(ids) from supervisor.place where queue = 'q'") == 4
    enqueue(db, "t.sleep", {"seconds": 4.0}, count=4, queue="q")
    wait_until(lambda: len(starts(db)) == 5, 20, "one more runs")
    asked = db.value("select clock_timestamp() from supervisor.set_queue('q', max_running => 7)")
    wait_until(lambda: len(starts(db)) >= 7, 20, "two more run")
    at = db.value("select at from effects where note = 'start' order by at offset 6 limit 1")
    assert (at - asked).total_seconds() < A_SECOND_S
    db.wait_for("select count(*)::int from supervisor.history", 8, 30)
    assert most_at_once(db) == 7


def test_each_worker_runs_no_more_of_a_queue_than_it_may(db: Database, service: Start) -> None:
    """Both workers are full of these jobs, and both have slots for others; a changed limit counts at once."""
    db.rows("select supervisor.set_queue('q', max_per_worker => 2)")
    service(processes=2, concurrency=10)
    ids = enqueue(db, "t.sleep", {"seconds": 1.0}, count=12, queue="q")
    wait_until(lambda: len(starts(db)) == 4, 10, "two in each worker")
    enqueue(db, "t.noop", count=20)
    db.wait_for("select count(*) from supervisor.job where queue = 'default'", 0, 5)
    assert most_at_once(db) == 4
    db.rows("select supervisor.set_queue('q', max_per_worker => 10)")
    db.wait_for("select count(*) from supervisor.job", 0, 20)
    assert most_at_once(db) > 4
    by_worker = db.rows("select pid, count(*)::int from effects where note = 'done' group by 1")
    assert sum(count for _, count in by_worker) == len(ids)
    assert len(by_worker) == 2


def test_a_worker_that_is_woken_for_a_job_of_another_queue_leaves_it(db: Database, service: Start) -> None:
    """A wake-up names the job. A claim by that id must still respect the worker's queues."""
    service(processes=1, queues="mail")
    for done in range(1, 6):
        db.wait_for("select exists (select from supervisor.waiting)", True)
        enqueue(db, "t.noop", queue="bulk")
        enqueue(db, "t.noop", queue="mail")
        db.wait_for("select count(*)::int from supervisor.history where queue = 'mail'", done)
    assert db.rows("select queue, claims from supervisor.job") == [("bulk", 0)] * 5
