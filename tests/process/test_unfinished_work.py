"""A job is done only when its handler has finished its work. tests/contract has the main case of each rule."""

import os
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest

from supervisor import cancel_jobs, result_of
from supervisor.errors import ResultNotStored
from tests.process.apart import DEADLINE_S, wait_status
from tests.support.jobs import enqueue, job
from tests.support.waiting import wait_until

HANDLERS = "tests.support.handlers,tests.process.unfinished_handlers"


@pytest.fixture
def end(tmp_path):
    return tmp_path / "end"


def wait_noted(db, note, count=1):
    wait_until(lambda: sum(db.effects(note).values()) >= count, DEADLINE_S, f"{note} is noted")


def notes(db, job_id):
    return [note for (note,) in db.rows("select note from effects where job_id = %s order by at", [job_id])]


def test_any_exception_after_the_commit_but_reject_is_reported(db, service):
    rejected, *failed = (enqueue(db, "u.commits", {"then": then})[0] for then in ("reject", "error", "retry", "snooze"))

    service(handlers=HANDLERS, processes=1, concurrency=1)
    for job_id in failed:
        wait_noted(db, f"alert {job_id} committed")

    assert db.effects("on_error") == dict.fromkeys(failed, 1)
    assert db.effects("start") == dict.fromkeys([rejected, *failed], 1)
    assert job(db, rejected)["status"] == "done"


@pytest.mark.parametrize("cause", ["timeout", "deploy"])
def test_a_handler_that_is_killed_after_its_commit_is_dead(db, service, cause):
    [job_id] = enqueue(db, "u.commits", {"then": "hang"}, timeout=2 if cause == "timeout" else 600)
    running = service(handlers=HANDLERS, processes=1, drain_timeout_s=0.1)
    if cause == "deploy":
        wait_status(db, [job_id], "done")
        running.stop()

    wait_status(db, [job_id], "dead")

    assert job(db, job_id)["reason"] == "committed"
    assert db.value("select count(*) from supervisor.jobs where kind = 'u.alert'") == 1
    logged = running.wait_event("job.dead")
    assert (logged["job_id"], logged["reason"]) == (job_id, "committed")
    if cause == "deploy":
        assert "do not run again" in running.wait_event("drain.cut")["did"]


def test_a_batch_that_returns_after_a_cancellation_has_not_done_the_jobs_that_it_did_not_reach(db, service):
    jobs = enqueue(db, "u.batch", count=2)
    service(handlers=HANDLERS, processes=1)
    wait_noted(db, "start")

    cancel_jobs(db.connect(), jobs)

    wait_status(db, jobs, "cancelled")


@pytest.mark.parametrize(
    ("cause", "how"), [("timeout", "return"), ("timeout", "commit"), ("deploy", "return"), ("deploy", "ahead")]
)
def test_a_stop_of_the_whole_batch_interrupts_the_jobs_that_were_not_reached(db, service, cause, how):
    timeout = 2 if cause == "timeout" else 600
    jobs = enqueue(db, "u.loop", {"how": how}, count=3, max_attempts=1, timeout=timeout)
    running = service(handlers=HANDLERS, processes=1, drain_timeout_s=0.1)
    wait_noted(db, "start")
    if cause == "deploy":
        running.stop()

    wait_status(db, jobs[:1], "done")
    wait_status(db, jobs[1:], "dead" if cause == "timeout" else "queued")

    assert [job(db, job_id)["attempts"] for job_id in jobs] == ([1, 1, 1] if cause == "timeout" else [1, 0, 0])


def test_the_cancellation_of_one_job_costs_the_others_of_its_batch_no_attempt(db, service):
    first, cancelled, last = enqueue(db, "u.loop", {"how": "raise"}, count=3, max_attempts=1)
    service(handlers=HANDLERS, processes=1)
    wait_noted(db, "start")

    cancel_jobs(db.connect(), [cancelled])

    wait_status(db, [cancelled], "cancelled")
    wait_status(db, [first, last], "done")


@pytest.mark.parametrize(("kind", "then"), [("u.abandons", "error"), ("u.abandons", "snooze"), ("u.step", None)])
def test_a_retry_waits_for_the_thread_of_the_last_attempt(db, service, end, kind, then):
    [job_id] = enqueue(db, kind, {"until": str(end)} | ({"then": then} if then else {}))
    running = service(handlers=HANDLERS, processes=1)
    wait_noted(db, "left")

    wait_status(db, enqueue(db, "t.sleep", {"seconds": 1}), "done")  # time for a retry that does not wait
    end.touch()
    wait_status(db, [job_id], "done")

    assert [note for note in notes(db, job_id) if note in ("start", "done")] == ["start", "done"] * 2
    assert running.events("worker.recycling") == []


def test_a_handler_that_returns_is_done_although_its_thread_runs(db, service, end):
    jobs = enqueue(db, "u.abandons", {"until": str(end), "then": "return"})

    service(handlers=HANDLERS, processes=1)

    wait_status(db, jobs, "done")


@pytest.mark.parametrize(("kind", "count"), [("u.isolated", 1), ("u.async_batch", 2)])
def test_the_failure_of_a_run_with_a_stuck_thread_is_stored_when_its_worker_has_ended(db, service, end, kind, count):
    jobs = enqueue(db, kind, {"until": str(end)}, count=count, max_attempts=1)
    running = service(handlers=HANDLERS, processes=1)

    wait_status(db, jobs, "dead")

    assert running.wait_event("worker.recovered")["failed"] == count
    assert job(db, jobs[0])["last_error"].startswith("ConnectionError")
    wait_status(db, enqueue(db, "t.sleep", {"seconds": 0}), "done")


def is_postponed(db, job_id):
    return db.value("select run_at > now() + interval '10 minutes' from supervisor.job where id = %s", [job_id])


@pytest.mark.parametrize("kind", ["u.stuck_function", "u.stuck_backoff", "u.stuck_rule", "u.stuck_isolated"])
def test_a_run_with_a_stuck_thread_keeps_its_backoff(db, service, end, kind):
    [job_id] = enqueue(db, kind, {"until": str(end), "then": "error"})

    service(handlers=HANDLERS, processes=1).wait_event("worker.recovered", DEADLINE_S, failed=1)

    assert is_postponed(db, job_id)


def test_a_run_with_a_stuck_thread_reports_its_unavailable_dependency(db, service, end):
    [job_id] = enqueue(db, "u.stuck", {"until": str(end), "then": "unavailable"})

    service(handlers=HANDLERS, processes=1).wait_event("worker.recovered", DEADLINE_S, unavailable=1)

    db.wait_for("select array_agg(name) from supervisor.need", ["the-billing-provider"], DEADLINE_S)
    assert (is_postponed(db, job_id), job(db, job_id)["attempts"]) == (True, 0)


def test_a_run_whose_thread_outlasts_a_shutdown_keeps_its_backoff_and_its_whole_error(db, service, end):
    [job_id] = enqueue(db, "u.lingers", {"until": str(end), "then": "long"})
    running = service(handlers=HANDLERS, processes=1, drain_timeout_s=1)
    wait_noted(db, "left")

    running.stop()

    assert is_postponed(db, job_id)
    assert "\u20ac" in job(db, job_id)["last_error"]


@pytest.mark.parametrize("kind", ["u.fallback", "u.sync_fallback"])
def test_a_workflow_gets_the_error_of_a_step_with_a_stuck_thread_in_another_process(db, service, end, kind):
    [job_id] = enqueue(db, kind, {"until": str(end)}, max_attempts=1)
    service(handlers=HANDLERS, processes=1)

    wait_status(db, [job_id], "done")

    assert notes(db, job_id) == ["start", "fallback"]
    assert db.value("select count(distinct pid) from effects") == 2


def test_a_caller_waits_until_it_is_known_whether_a_value_comes_after_the_commit(db, service, end):
    nothing, late = (enqueue(db, "u.late", {"until": str(end), "value": value})[0] for value in (None, 3))
    service(handlers=HANDLERS, processes=1)
    wait_noted(db, "start", 2)

    with pytest.raises(TimeoutError):
        result_of(db.connect(), late, timeout=0)
    end.touch()

    assert result_of(db.connect(), nothing, timeout=DEADLINE_S) is None
    assert result_of(db.connect(), late, timeout=DEADLINE_S) == 3


@pytest.mark.parametrize(("commit", "settings"), [(True, {}), (False, {"keep_history_days": 0})])
def test_a_value_without_result_for_is_missed_after_a_commit_and_without_a_history(db, service, end, commit, settings):
    [job_id] = enqueue(db, "u.unkept", {"until": str(end), "commit": commit})
    service(handlers=HANDLERS, processes=1, **settings)

    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(result_of, db.connect(), job_id, timeout=DEADLINE_S)
        db.wait_for("select count(*) from supervisor.awaited", 1, DEADLINE_S)
        end.touch()
        with pytest.raises(ResultNotStored, match="result_for"):
            waiting.result()


def test_after_a_commit_the_value_decides_if_the_annotation_admits_none(db, service):
    nothing, value = jobs = [enqueue(db, "u.optional", {"value": value})[0] for value in (None, "x")]
    running = service(handlers=HANDLERS, processes=1)
    wait_status(db, jobs, "done")
    running.stop()  # the handlers have returned

    assert result_of(db.connect(), nothing, timeout=0) is None
    with pytest.raises(ResultNotStored, match="result_for"):
        result_of(db.connect(), value, timeout=0)


def test_the_parent_records_a_value_after_the_commit_if_its_worker_has_died(db, service, end):
    [job_id] = enqueue(db, "u.unannotated", {"until": str(end)})
    running = service(handlers=HANDLERS, processes=1)
    wait_noted(db, "start")
    blocked = "select pid from pg_stat_activity where datname = current_database() and wait_event_type = 'Lock'"

    with (conn := db.connect()).transaction():
        conn.execute("select from supervisor.history for update")
        end.touch()
        wait_until(lambda: db.rows(blocked), DEADLINE_S, "the worker is recording the value")
        backend, worker = db.value(blocked), running.wait_event("worker.ready")["pid"]
        os.kill(worker, signal.SIGKILL)
        db.execute("select pg_terminate_backend(%s, 10000)", [backend])
    running.wait_event("worker.recovered", DEADLINE_S)

    with pytest.raises(ResultNotStored, match="result_for"):
        result_of(db.connect(), job_id, timeout=0)
