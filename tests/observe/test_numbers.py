"""A known set of jobs runs, and each metric must match what happened."""

import re
from collections.abc import Callable

import pytest

from supervisor import signal
from supervisor.core.client.enqueueing import enqueue, enqueue_many
from supervisor.core.model.new_job import NewJob
from tests.support import proc
from tests.support.database import Database
from tests.support.observe_handlers import MODULES
from tests.support.service import Service
from tests.support.waiting import wait_slowly, wait_until

pytestmark = pytest.mark.slow

Start = Callable[..., Service]
DURABLE = "tests.support.durable_handlers"


def test_each_outcome_is_counted_once_under_its_name(db: Database, service: Start) -> None:
    one = service(handlers=MODULES, processes=2, concurrency=3, retry_base_s=0.02)
    conn = db.connect()
    enqueue_many(conn, [NewJob("o.order", queue="orders")] * 40)
    enqueue_many(conn, [NewJob("t.fail", {"times": 2})] * 3)
    enqueue_many(conn, [NewJob("t.fail", max_attempts=2)] * 2)
    enqueue(conn, "o.unlike", {"text": "x"})
    enqueue(conn, "t.effect", {"note": 1})  # its payload fits nothing
    db.wait_for("select count(*) from supervisor.job", 0, 20)
    # Samples are written about a second later. They are lost if the worker dies before that.
    wait_slowly(lambda: one.metric("supervisor_job_wait_seconds_count", kind="o.order") == 40, 5, "waits are written")
    wait_until(lambda: one.metric("supervisor_ack_batch_sum") == 40 + 3, 5, "batches are written")
    crash = enqueue(conn, "t.exit", max_crashes=2).id
    db.wait_for("select status from supervisor.jobs where id = %s", "dead", 20, [crash])

    def jobs(kind: str, outcome: str, queue: str = "default") -> float:
        return one.metric("supervisor_jobs_total", queue=queue, kind=kind, outcome=outcome)

    wait_until(lambda: jobs("t.exit", "dead") == 1, 10, "the last death is counted")
    assert jobs("o.order", "done", "orders") == 40
    assert (jobs("t.fail", "failed"), jobs("t.fail", "done"), jobs("t.fail", "dead")) == (3 * 2 + 2, 3, 2)
    assert jobs("o.unlike", "dead") == 1
    assert jobs("t.effect", "dead") == 1
    assert (jobs("t.exit", "crashed"), jobs("t.exit", "dead")) == (1, 1)
    total = 40 + 3 * 3 + 2 * 2 + 1 + 1 + 2
    assert one.metric("supervisor_jobs_total") == total
    # A run that ends with the death of its process records no duration.
    assert one.metric("supervisor_job_run_seconds_count") == total - 2
    assert one.metric("supervisor_job_run_seconds_count", kind="o.order", queue="orders") == 40
    assert one.metric("supervisor_retries_total", kind="t.fail", queue="default") == 3 * 2 + 2
    assert one.metric("supervisor_crashes_total", signal="exit") == 2
    assert one.metric("supervisor_restarts_total", reason="crash") == 2

    claims = ("supervisor_claims_total", "supervisor_claim_batch_count", "supervisor_claim_seconds_count")
    wait_until(lambda: len({one.metric(name) for name in claims}) == 1, 5, "each claim is in all three")
    assert one.metric("supervisor_wake_seconds_count") >= 1
    assert one.metric("supervisor_slots") == 6
    assert one.metric("supervisor_notices_total") >= 1

    # And the database's own view of it.
    wait_slowly(lambda: one.metric("supervisor_queue_jobs", status="dead") == 2 + 1 + 1 + 1, 10, "the dead are shown")
    tallied = "select coalesce(sum(n), 0)::int from supervisor.tally where (event = 'released') = %s"
    wait_until(lambda: db.value(tallied, [False]) == total, 10, "the tally has them all")
    # Pacing may release jobs of a new kind before they start.
    paced = "supervisor_released_total"
    wait_until(lambda: db.value(tallied, [True]) == one.metric(paced, reason="paced"), 10, "and no other release")
    assert one.stop() == 0


def test_jobs_of_a_killed_worker_are_counted_by_outcome(db: Database, service: Start) -> None:
    """One running alone crashes; those that waited behind it are given back."""
    one = service(handlers=MODULES, processes=1, concurrency=1, prefetch=5, retry_base_s=0.02)
    conn = db.connect()
    enqueue_many(conn, [NewJob("t.sleep", {"seconds": 0.4})] * 4)
    db.wait_for("select count(*)::int from effects where note = 'start'", 1, 10)
    db.wait_for("select count(*)::int from supervisor.jobs where status = 'running'", 4, 10)
    proc.kill(one.worker_pids()[0])
    db.wait_for("select count(*)::int from supervisor.history", 4, 20)
    wait_until(lambda: one.metric("supervisor_jobs_total", outcome="done") == 4, 10)
    assert one.metric("supervisor_jobs_total", outcome="crashed", kind="t.sleep", queue="default") == 1
    assert one.metric("supervisor_released_total", queue="default", reason="neighbour_died") == 3
    assert one.metric("supervisor_crashes_total", signal="SIGKILL") == 1
    assert one.stop() == 0


def test_jobs_taken_from_a_lost_holder_are_counted(db: Database, service: Start) -> None:
    one = service(handlers=MODULES, processes=1, retry_base_s=0.02)
    db.execute(
        "insert into supervisor.session (id, name, expires_at) values (4711, '', clock_timestamp() - interval '1 s')"
    )
    db.execute(
        "insert into supervisor.job (kind, lease, claims, attempts, max_crashes, had_slot)"
        " values ('t.noop', 4711, 1, 1, 3, true), ('t.noop', 4711, 1, 1, 0, true)"
    )
    db.wait_for("select count(*)::int from supervisor.dead_letter", 1, 20)
    db.wait_for("select count(*)::int from supervisor.history", 1, 20)
    wait_until(lambda: one.metric("supervisor_jobs_total", outcome="done") == 1, 10)
    assert one.metric("supervisor_reaped_total") == 2
    assert one.metric("supervisor_jobs_total", queue="default", kind="other", outcome="crashed") == 1
    assert one.metric("supervisor_jobs_total", queue="default", kind="other", outcome="dead") == 1
    assert one.stop() == 0


def test_the_first_death_increases_an_existing_series(db: Database, service: Start) -> None:
    """Prometheus sees no increase in a series that begins at 1, so the alert on dead jobs would stay silent."""
    one = service(handlers=MODULES, queues="default,orders", processes=1, retry_base_s=3600)

    def zeros() -> set[str]:
        page = one.get("/metrics")[1]
        return set(re.findall(r'^supervisor_jobs_total\{(.*outcome="dead".*)\} 0\.0$', page, re.MULTILINE))

    # Jobs whose worker was lost with its machine are counted under the kind "other".
    wanted = {f'kind="other",outcome="dead",queue="{queue}"' for queue in ("default", "orders", "other")}
    wait_until(lambda: wanted | {'kind="t.fail",outcome="dead",queue="default"'} <= zeros(), 10, "zeros are shown")
    enqueue(db.connect(), "t.fail", queue="orders")
    wait_until(lambda: 'kind="t.fail",outcome="dead",queue="orders"' in zeros(), 10, "it failed and may die")
    assert one.stop() == 0


def test_each_step_is_counted_once_and_waiting_jobs_are_shown(db: Database, service: Start) -> None:
    db.execute("create table stock (job_id bigint)")
    one = service(handlers=DURABLE, processes=2, retry_base_s=0.02)
    conn = db.connect()

    def steps() -> dict[tuple[str, str], float]:
        page = one.get("/metrics")[1]
        found = re.findall(r'^supervisor_steps_total\{outcome="(\w+)",step_kind="(\w+)"\} (\S+)$', page, re.MULTILINE)
        return {(kind, outcome): float(value) for outcome, kind, value in found}

    kinds = ("step", "transaction", "sleep", "signal", "jobs", "message")
    zeros = {(kind, outcome): 0.0 for kind in kinds for outcome in ("done", "failed")}
    wait_until(lambda: steps() == zeros, 10, "there is a zero from which each may increase")

    enqueue(conn, "d.order", {"die_after": "reserve"})
    db.wait_for("select count(*)::int from supervisor.history", 1, 20)  # its worker's death may interrupt others
    enqueue(conn, "d.order_sync")
    enqueue(conn, "d.retries", {"times": 2, "attempts": 3})
    enqueue(conn, "d.parent", {"count": 3})
    enqueue(conn, "d.parent", {"count": 3, "failing": 1, "catch": True})
    enqueue(conn, "d.approval", {"name": "never", "timeout": 0.1})
    enqueue(conn, "d.approval", {"name": "yes"})
    enqueue(conn, "d.refused")
    db.wait_for("select count(*)::int from supervisor.job", 1, 20)
    wait_slowly(  # the count that is shown may be older than the end of the other jobs
        lambda: [one.metric("supervisor_waiting_jobs", waits_for=what) for what in ("signal", "jobs")] == [1, 0],
        10,
        "one waits for a signal, and none for jobs",
    )
    wait_slowly(lambda: one.metric("supervisor_waiting_oldest_seconds", waits_for="signal") > 1, 10, "its age is shown")
    assert one.metric("supervisor_jobs_total", kind="d.approval", outcome="waiting") == 2
    signal(conn, "yes")
    db.wait_for("select count(*)::int from supervisor.job", 0, 20)
    wait_slowly(lambda: one.metric("supervisor_waiting_jobs") == 0, 10, "none waits")
    assert steps() == {
        ("step", "done"): 2 * 4 + 1, ("step", "failed"): 2,
        ("transaction", "done"): 2, ("transaction", "failed"): 2,
        ("sleep", "done"): 2, ("sleep", "failed"): 0,
        ("message", "done"): 0, ("message", "failed"): 0,
        ("signal", "done"): 1, ("signal", "failed"): 1,
        ("jobs", "done"): 1, ("jobs", "failed"): 1,
    }  # fmt: skip
    assert one.stop() == 0
