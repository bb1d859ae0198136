"""If a worker is blocked or stopped, other workers get the jobs that it has claimed and not started."""

import os
import signal
from collections.abc import Callable

import pytest

from supervisor.core.client.enqueueing import enqueue_many
from supervisor.core.model.new_job import NewJob
from tests.support.database import Database
from tests.support.service import Service
from tests.support.sizes import FULL

Start = Callable[..., Service]
BLOCKED_S = 20 if FULL else 12
ENDED = "select count(*)::int from supervisor.history"


@pytest.mark.timeout(150)
@pytest.mark.parametrize("before", [0, 7])
def test_other_workers_run_the_unstarted_jobs_of_a_blocked_worker(before: int, db: Database, service: Start) -> None:
    """A handler blocks its loop while another worker is idle. With jobs *before* it, a claim may be under way at
    that moment. Its answer stays unread, so its jobs are on no scoreboard."""
    one = service(processes=2, concurrency=2, prefetch=8, lease_s=60)
    quick = NewJob("t.effect")
    enqueue_many(db.connect(), [*[quick] * before, NewJob("t.block", {"seconds": BLOCKED_S}), *[quick] * 20])
    # One may have been started beside the one that blocks.
    db.wait_for(
        "select count(distinct job_id) >= %s from effects where kind = 't.effect'", True, BLOCKED_S - 2, [before + 19]
    )
    assert db.value("select count(*)::int from effects where kind = 't.block'") == 1, "it still blocks"
    if not before:
        assert one.wait_event("jobs.given_back")["jobs"] >= 7
    db.wait_for(ENDED, before + 21, 60)
    assert db.rows("select id from supervisor.history where attempts <> 1 or crashes <> 0") == []
    assert one.events("lease.lost") == []


@pytest.mark.timeout(150)
def test_a_stopped_process_keeps_only_its_running_jobs(db: Database, service: Start) -> None:
    one = service(processes=2, concurrency=2, prefetch=8, lease_s=60)
    enqueue_many(db.connect(), [NewJob("t.effect") for _ in range(3000)])
    db.wait_for(f"select ({ENDED}) > 100", True)
    stopped = one.worker_pids()[0]
    os.kill(stopped, signal.SIGSTOP)
    db.wait_for(
        "select count(*)::int <= 2 from supervisor.job where id not in (select job_id from effects)",
        True,
        60,
    )
    os.kill(stopped, signal.SIGCONT)
    db.wait_for(ENDED, 3000, 30)
    assert set(db.effects().values()) == {1}, "nothing ran twice"
    assert db.rows("select id from supervisor.history where attempts <> 1 or crashes <> 0") == []


def test_jobs_that_were_given_back_do_not_start_when_their_claim_is_read_after_all(
    db: Database, service: Start
) -> None:
    one = service(processes=1, lease_s=60)
    enqueue_many(db.connect(), [NewJob("t.effect")])
    db.wait_for(ENDED, 1)  # the worker knows the lane
    [worker], holder = one.worker_pids(), db.connect()
    holder.execute("select pg_advisory_lock(supervisor.claims_key())")
    enqueue_many(db.connect(), [NewJob("t.effect")] * 2)
    waits = """select count(*)::int from pg_stat_activity
                where datname = current_database() and wait_event = 'advisory' and application_name ~ 'worker'"""
    db.wait_for(waits, 1)

    os.kill(worker, signal.SIGSTOP)
    holder.close()
    one.wait_event("jobs.given_back")
    os.kill(worker, signal.SIGCONT)

    db.wait_for(ENDED, 3)
    assert one.stop() == 0
    assert list(db.effects().values()) == [1, 1, 1]
