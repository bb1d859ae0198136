"""A running task ends early only if the user asks for that: by a time limit, a revoke or a second SIGINT."""

import json
import os
import signal
from collections import Counter
from pathlib import Path

import pytest
from celery.exceptions import TaskRevokedError, TimeLimitExceeded

from supervisor import cancel_jobs, enqueue
from supervisor.core.runtime import exit_codes
from supervisor.core.runtime.stop_budget import KILL_AFTER_DRAIN_S
from tests.celery import long_tasks as tasks
from tests.celery import shop
from tests.celery.helpers import PATIENCE_S, job_of, noted
from tests.support import without_linux
from tests.support.proxy import Proxy
from tests.support.waiting import wait_until


@pytest.fixture
def start(service):
    def start(conf=None, **settings):
        env = {"SHOP_SETTINGS": json.dumps(conf or {})}
        return service(celery=tasks.APP, handlers="", env=env, **{"processes": 1, "keep_payload": True} | settings)

    return start


class Held:
    """A task that has begun, and runs until `release`."""

    def __init__(self, task, gate, **kwargs):
        self._gate = gate
        self.result = task.delay(str(gate), **kwargs)
        wait_until(Path(f"{gate}.began").exists, PATIENCE_S)

    def release(self):
        self._gate.touch()
        wait_until(lambda: self.ends, PATIENCE_S)

    @property
    def ends(self):
        ended = Path(f"{self._gate}.ended")
        return len(ended.read_text().split()) if ended.exists() else 0


def get(result):
    return result.get(timeout=PATIENCE_S)


def pass_time(db, seconds):
    """The time is part of the test: a deadline that must not apply passes meanwhile."""
    db.execute("select pg_sleep(%s)", [seconds])


# ---- recycling


@pytest.mark.parametrize("limit", [1, "3"])
def test_each_process_runs_exactly_its_share_of_tasks(start, limit):
    results = [task.delay() for task in [tasks.pid_late] * 3 + [tasks.pid] * 3]
    start({"worker_max_tasks_per_child": limit})
    assert set(Counter(map(get, results)).values()) == {int(limit)}


def test_a_process_is_replaced_after_the_task_that_passed_the_memory_limit(start):
    results = [tasks.pid.delay(size) for size in (0, 400, 0, 0)]
    running = start({"worker_max_memory_per_child": 350_000})
    first, large, third, fourth = map(get, results)
    assert first == large != third == fourth
    assert [event["reason"] for event in running.events("worker.recycling")] == ["max_memory"]


def test_recycling_waits_for_tasks_and_meanwhile_goes_on_with_other_workers(db, start, tmp_path):
    running = start(processes=3, max_age_s=2, drain_timeout_s=0)
    held = [Held(task, tmp_path / task.name) for task in (tasks.hold, tasks.hold_late)]
    for _ in range(3):  # longer than the parent waits before it kills a worker that does not leave
        running.wait_event("worker.exited", PATIENCE_S, count=len(running.events("worker.exited")) + 1)
    pass_time(db, 2)
    for one in held:
        one.release()
        running.wait_event("worker.exited", PATIENCE_S, pid=get(one.result)[0], code=0)
        assert job_of(db, one.result, "done")[1:] == (1, None)


@pytest.mark.skipif(without_linux.EVERYWHERE, reason="subprocesses can be detached only on Linux")
def test_a_subprocess_that_a_task_has_left_outlives_recycling(start, tmp_path):
    running = start({"worker_max_tasks_per_child": 1})
    get(tasks.leave_subprocess.delay(str(tmp_path / "gate")))
    running.wait_event("worker.exited", PATIENCE_S)
    (tmp_path / "gate").touch()
    wait_until((tmp_path / "gate.ended").exists, PATIENCE_S)


def test_a_second_sigint_ends_a_task_that_recycling_waits_for(db, start):
    result = tasks.locked.delay("shutdown")
    running = start(max_age_s=2, drain_timeout_s=0.2)
    wait_until(lambda: noted(db, "locked shutdown"), PATIENCE_S)
    running.wait_event("worker.draining", PATIENCE_S, reason="recycle")
    running.send(signal.SIGTERM)
    running.wait_event("drain.waiting", PATIENCE_S)
    running.hurry()
    assert noted(db, "released shutdown after SystemExit") == 1
    assert "interrupted" in job_of(db, result, "queued")[2]


# ---- shutdowns


@pytest.mark.parametrize("threads", [None, 5])
def test_a_shutdown_waits_for_a_task_without_acks_late_and_requeues_the_others(db, start, tmp_path, threads):
    running = start(drain_timeout_s=0, **({"celery_threads": threads} if threads else {"processes": 2}))
    once, late = (Held(task, tmp_path / task.name) for task in (tasks.hold, tasks.hold_late))
    running.send(signal.SIGTERM)
    running.wait_event("drain.waiting", PATIENCE_S)
    pass_time(db, KILL_AFTER_DRAIN_S + 1)
    once.release()
    assert running.wait_exit() == exit_codes.CUT
    assert job_of(db, once.result, "done")[1:] == (1, None)
    assert job_of(db, late.result, "queued")[1] == 0
    assert running.events("worker.killed") == running.events("stop.jobs_left") == []


# ---- other jobs in the same worker


@pytest.mark.parametrize("cause", ["timeout", "cancel"])
def test_the_kill_for_another_job_waits_for_the_task(db, start, tmp_path, cause):
    running = start(drain_timeout_s=0)
    job = enqueue(db.connect(), "native.hang", timeout=5 if cause == "timeout" else None)
    wait_until(lambda: noted(db, "hangs"), PATIENCE_S)
    held = Held(tasks.hold, tmp_path / "gate")
    if cause == "cancel":
        cancel_jobs(db.connect(), [job.id], force=True, grace=0)
    running.wait_event("worker.kill_deferred", PATIENCE_S)
    pass_time(db, 1)
    held.release()
    job_of(db, held.result, "done")
    db.wait_for("select count(*) from supervisor.dead_letter where id = %s", 1, PATIENCE_S, [job.id])


# ---- outages


def test_a_task_outlasts_an_outage_while_its_neighbour_is_interrupted(db, start, tmp_path):
    with Proxy(db.conninfo) as proxy:
        running = start(database_url=proxy.conninfo, lease_s=3, drain_timeout_s=0)
        neighbour = enqueue(db.connect(), "native.wait")
        wait_until(lambda: noted(db, "waits"), PATIENCE_S)
        held = Held(tasks.hold, tmp_path / "gate")
        proxy.freeze()
        running.wait_event("lease.fencing", PATIENCE_S)
        pass_time(db, 2)
        held.release()
        proxy.thaw()
        assert get(held.result)[0] in running.worker_pids()
        assert job_of(db, held.result, "done")[1:] == (1, None)
        interrupted = "select errors -> 0 ->> 'event' from supervisor.jobs where id = %s"
        db.wait_for(interrupted, "interrupted", PATIENCE_S, [neighbour.id])
        running.stop()


def test_tasks_get_their_jobs_back_after_another_supervisor_has_given_them_up(db, start, tmp_path):
    with Proxy(db.conninfo) as proxy:
        cut_off = start(database_url=proxy.conninfo, lease_s=3, celery_threads=5)
        still_running, limited = Held(tasks.hold, tmp_path / "running"), Held(tasks.hold_limited, tmp_path / "limited")
        done, failed, retried = (Held(tasks.hold, tmp_path / f"{then}", then=then) for then in (None, "fail", "retry"))
        all_five = (still_running, limited, done, failed, retried)
        start(lease_s=3)
        proxy.freeze()
        for one in all_five:
            job_of(db, one.result, "dead")
        wait_until(lambda: all(one.result.state == "FAILURE" for one in all_five), PATIENCE_S)
        for one in all_five[1:]:
            one.release()
        proxy.thaw()
        job_of(db, still_running.result, "running")
        still_running.release()
        states = lambda: [shop.app.AsyncResult(one.result.id).state for one in all_five]  # noqa: E731
        wait_until(lambda: states() == ["SUCCESS", "SUCCESS", "SUCCESS", "FAILURE", "SUCCESS"], PATIENCE_S)
        db.wait_for("select count(*) from supervisor.job", 0, PATIENCE_S)
        assert db.rows("select split_part(last_error, E'\\n', 1) from supervisor.jobs where status = 'dead'") == [
            ("KeyError: 'late'",)
        ]
        assert job_of(db, still_running.result, "done")[1:] == (1, None)
        assert [one.ends for one in all_five] == [1] * 5
        for table, rows in {"failed_job where dead": 1, "gated": 0, "key_hold": 0}.items():
            db.wait_for(f"select count(*) from supervisor.{table}", rows, PATIENCE_S)
        cut_off.stop()


@pytest.mark.parametrize("then", ["retry", "retry_elsewhere", "replace"])
def test_a_task_gets_its_job_back_after_it_has_sent_a_task_with_its_own_id(db, start, tmp_path, then):
    with Proxy(db.conninfo) as proxy:
        cut_off = start(database_url=proxy.conninfo, lease_s=3)
        held = Held(tasks.hold, tmp_path / "gate", then=then)
        other = start(lease_s=3)
        proxy.freeze()
        job_id = job_of(db, held.result, "dead")[0]
        db.wait_for("select count(*) from supervisor.job", 0, PATIENCE_S)
        other.stop()
        with db.connect(autocommit=False) as blocker:  # the worker cannot take its job back until this commits
            blocker.execute("select from supervisor.dead_letter where id = %s for update", [job_id])
            held.release()
            proxy.thaw()
            job_of(db, held.result, "queued")
        wait_until(lambda: shop.app.AsyncResult(held.result.id).state == "SUCCESS", PATIENCE_S)
        db.wait_for("select count(*) from supervisor.job", 0, PATIENCE_S)
        assert db.value("select status::text from supervisor.jobs where id = %s", [job_id]) == "done"
        assert held.ends == 1
        cut_off.stop()


def test_a_retry_gets_the_unique_key_if_the_job_that_sends_it_does_not_have_it(db, start):
    result = tasks.retry_in_other_queues.apply_async(queue="first")
    keys = []
    for queue, next_queue in [("first", "retry1"), ("retry1", "retry2")]:
        running = start(queues=queue)
        db.wait_for("select array_agg(queue) from supervisor.job", [next_queue], PATIENCE_S)
        running.stop()
        keys.append(db.value("select unique_key from supervisor.job"))
    assert keys == [None, f"celery:{result.id}"]


def test_an_idle_worker_claims_again_after_it_has_lost_its_session(db, start):
    with Proxy(db.conninfo) as proxy:
        running = start(database_url=proxy.conninfo, lease_s=2)
        proxy.freeze()
        db.execute("update supervisor.session set closed_at = now(), closed_as = 'reaped'")
        pass_time(db, 2.5)
        proxy.thaw()
        assert get(tasks.pid.delay()) in running.worker_pids()
        running.stop()


# ---- signals


def test_a_revoke_sends_the_signal_that_it_names(db, start):
    running = start()
    for given, error in (
        (None, "SystemExit"),
        ("USR1", "SoftTimeLimitExceeded"),
        (int(signal.SIGHUP), "SystemExit"),
        ("SIGUSR2", "InterruptedError"),
        ("SIGKILL", None),
    ):
        result = tasks.locked.delay(given)
        wait_until(lambda: noted(db, f"locked {given}"), PATIENCE_S)  # noqa: B023
        result.revoke(terminate=True, signal=given)
        job_of(db, result, "cancelled")
        db.wait_for("select count(*) from effects where note = %s", 1, PATIENCE_S, [f"revoked {result.id} False True"])
        released = db.rows("select note from effects where note ^@ %s", [f"released {given} "])
        assert released == ([(f"released {given} after {error}",)] if error else [])
    assert len(running.events("worker.recycling", reason="interrupted")) == 2
    assert len(running.events("job.killed")) == 1


def test_a_hard_time_limit_lets_a_task_clean_up_and_kills_one_that_goes_on(db, start):
    start()
    for result in (tasks.locked.apply_async(["limit"], time_limit=2), tasks.stubborn.apply_async(time_limit=2)):
        with pytest.raises(TimeLimitExceeded):
            get(result)
    assert noted(db, "released limit after SystemExit") == noted(db, "ignored") == 1


def test_a_sigterm_from_outside_and_a_plain_revoke_let_the_task_finish(db, start, tmp_path):
    running = start()
    held = Held(tasks.hold, tmp_path / "finishes")
    held.result.revoke()
    assert db.value("select cancel_at from supervisor.job") is None  # a cancel would end its subprocesses
    os.kill(running.worker_pids()[0], signal.SIGTERM)
    running.wait_event("worker.draining", PATIENCE_S, reason="signal")
    held.release()
    job_of(db, held.result, "done")

    retrying = Held(tasks.hold, tmp_path / "retries", then="retry")
    retrying.result.revoke()
    retrying.release()
    with pytest.raises(TaskRevokedError):
        get(retrying.result)


# ---- threads


def test_threads_run_many_tasks_in_one_process_and_a_time_limit_spares_the_others(db, start, tmp_path):
    running = start(arguments=["--celery-threads", "30"])
    held = [Held(task, tmp_path / str(number)) for number, task in enumerate([tasks.hold] * 28 + [tasks.hold_late])]
    overdue = tasks.locked.apply_async(["thread"], time_limit=0.5)
    running.wait_event("worker.kill_deferred", PATIENCE_S)
    for one in held[:-1]:
        one.release()
    pass_time(db, 1)
    held[-1].release()
    assert len({get(one.result)[0] for one in held}) == 1
    with pytest.raises(TimeLimitExceeded):
        get(overdue)
    assert db.value("select count(*) from supervisor.history where kind ^@ 'hold'") == 29
