"""The rows of the table: what holds for a job however it runs, next to a second handler that is busy."""

import json
import signal
from datetime import timedelta

import pytest

from supervisor import cancel_jobs, forecast, result_of
from supervisor.core.runtime import exit_codes
from supervisor.errors import ResultNotStored
from tests.contract.conftest import HANDLERS
from tests.process.apart import DEADLINE_S, wait_status
from tests.support.jobs import keep_sweeps_out
from tests.support.waiting import wait_until

UNCHARGED = {(1, 0)}
_ROWS_READ = "select seq_tup_read + idx_tup_fetch from pg_stat_user_tables where relid = 'supervisor.job'::regclass"


def busy_neighbour(cell):
    [neighbour] = cell.enqueue(cell.neighbours(1, "wait"))
    cell.wait_started(neighbour)
    return neighbour


def test_urgent_jobs_get_their_slots_before_bulk_jobs(db, cell):
    cell.start(ageing_s=0)
    urgent, bulk = cell.enqueue(cell.calls(3, "wait", priority=-10), cell.neighbours(6, "wait", priority=10))

    if cell.differs("one_at_a_time"):
        cell.wait_started(urgent, 1)
        assert cell.started(bulk) == []
    else:
        wait_until(lambda: len(cell.started_calls()) == 4, DEADLINE_S)
        assert (len(cell.started(urgent)), len(cell.started(bulk))) == (len(urgent), 1)
    cell.finish()

    wait_status(db, urgent + bulk, "done")


def test_a_queue_keeps_its_weight(cell):
    cell.start(queues="critical*30,bulk")
    critical, _ = cell.enqueue(cell.calls(80, "work", queue="critical"), cell.neighbours(200, "work", queue="bulk"))

    wait_until(lambda: len(cell.started_calls()) >= 60, 2 * DEADLINE_S)

    assert sum(call[0] in critical for call in cell.started_calls()[:60]) >= 38


def test_a_single_slot_runs_jobs_in_order(db, cell):
    groups = cell.enqueue(*(group for calls in (2, 1, 2, 1) for group in (cell.calls(calls), cell.neighbours(2))))
    jobs = [job_id for group in groups for job_id in group]
    keep_sweeps_out(db)

    cell.start(concurrency=1)
    wait_status(db, jobs, "done")

    assert cell.started(jobs) == jobs


def test_no_job_expires_for_which_there_is_room(db, cell):
    cell.start()
    busy_neighbour(cell)
    (cell.folder / "hold_starts").touch()
    calls = 1 if cell.differs("one_at_a_time") else 3
    jobs, _ = cell.enqueue(cell.calls(calls, "wait", start_within=5), cell.neighbours(6, "wait"))

    db.wait_for("select count(*) from supervisor.job where start_by > now()", 0, DEADLINE_S)
    (cell.folder / "hold_starts").unlink()
    cell.finish()

    db.wait_for("select count(*) from supervisor.job", 0, DEADLINE_S)
    assert db.statuses() == {"done": len(jobs) + 7}


def test_until_idle_exits_only_when_the_due_jobs_have_run(db, cell):
    cell.env["CONTRACT_START_S"] = "2.5"
    neighbours, jobs = cell.enqueue(cell.neighbours(4, "work"), cell.calls(4))

    service = cell.start(arguments=["--until-idle", "1s"])

    assert service.wait_exit(DEADLINE_S) == exit_codes.OK
    assert db.statuses() == {"done": len(jobs + neighbours)}


def test_a_drain_finishes_the_running_jobs_and_leaves_the_others_uncharged(db, cell):
    service = cell.start(concurrency=2)
    neighbour = busy_neighbour(cell)
    running, waiting = cell.enqueue(cell.calls(1, "wait"), cell.calls(4, "wait"))
    cell.wait_started(running)

    service.send(signal.SIGTERM)
    service.wait_event("worker.draining", DEADLINE_S, slot=0)
    cell.finish()

    assert service.wait_exit() == exit_codes.OK
    assert db.statuses() == {"done": len(running + neighbour), "queued": len(waiting)}
    assert (cell.started(waiting), cell.charges(waiting)) == ([], {(0, 0)})


def check_that_one_job_fails(db, cell, action, **options):
    cell.start()
    neighbour = busy_neighbour(cell)
    healthy, guilty = cell.enqueue(
        cell.jobs(1, max_attempts=1, **options), cell.jobs(1, action, max_attempts=1, **options)
    )

    wait_status(db, guilty, "dead")
    cell.finish()

    wait_status(db, healthy, "dead" if cell.differs("fails_together") else "done")
    wait_status(db, neighbour, "done")
    assert cell.charges(guilty + healthy + neighbour) == {(1, 0)}
    assert cell.started(guilty) == guilty


def test_a_timeout_stops_and_charges_only_the_job_that_hangs(db, cell):
    check_that_one_job_fails(db, cell, "hang", timeout=3)


def test_an_exception_charges_only_the_job_that_raises_it(db, cell):
    check_that_one_job_fails(db, cell, "raise")


def test_a_cancellation_stops_a_running_job_and_a_waiting_one_never_starts(db, cell):
    cell.start(concurrency=2)
    neighbour = busy_neighbour(cell)
    running, waiting, later = cell.enqueue(cell.calls(1, "wait"), cell.calls(1, "wait"), cell.calls(1))
    cell.wait_started(running)

    cancel_jobs(db.connect(), waiting)
    wait_status(db, waiting, "cancelled")
    cancel_jobs(db.connect(), running)
    if cell.differs("finishes_anyway"):
        cell.finish()
    wait_status(db, running, "done" if cell.differs("finishes_anyway") else "cancelled")
    cell.finish()

    wait_status(db, later + neighbour, "done")
    assert cell.started(waiting + neighbour) == neighbour


def test_a_crash_charges_only_its_cause_and_suspects_do_not_wait_for_the_backlog(db, cell):
    cell.start(isolated_workers=1)
    neighbour = busy_neighbour(cell)
    healthy, guilty, backlog = cell.enqueue(
        cell.jobs(2, "work", priority=-10), cell.jobs(1, "crash", priority=-10, max_crashes=1), cell.calls(2000, "work")
    )

    wait_status(db, guilty, "dead")
    cell.finish()
    wait_status(db, healthy + neighbour, "done")

    assert cell.charges(healthy + neighbour) == UNCHARGED
    assert len(cell.started(backlog)) < len(backlog) / 4


@pytest.mark.timeout(400)
def test_the_rows_read_for_a_job_do_not_grow_with_the_backlog(db, cell, report):
    """Sweeps and gauges are left out. They read a backlog on their own schedules, whether or not any job runs."""

    def rows_for_30_calls():
        counts = []
        for calls in (15, 30):  # the first ones give time for one pass, and for the statistics to show it
            wanted = len(cell.started_calls()) + calls * (1 if "isolated" in cell.way.options else 2)
            wait_until(lambda wanted=wanted: len(cell.started_calls()) >= wanted, 2 * DEADLINE_S)
            counts.append(db.value(_ROWS_READ))
        return counts[1] - counts[0]

    cell.start(isolated_workers=1, watch_every_s=3600)
    busy_neighbour(cell)
    keep_sweeps_out(db)
    cell.enqueue(cell.jobs(1500, "work"))
    small = rows_for_30_calls()
    db.execute("""insert into supervisor.job (kind, payload, headers, run_at)
        select kind, payload, headers, now() from (select * from supervisor.job order by id desc limit 1) j,
               generate_series(1, 100000)""")
    large = rows_for_30_calls()

    report(f"rows read with 1,500 and with 100,000 jobs queued: {small:,} and {large:,}")
    assert large <= 2 * small + 101_500


def test_a_forecast_is_about_right_or_absent(db, cell):
    """The range may be off by a factor of two, because the load of the machine can change."""
    cell.start(concurrency=10, isolated_workers=1)
    busy_neighbour(cell)
    is_serial = cell.differs("one_at_a_time") or "isolated" in cell.way.options
    [jobs] = cell.enqueue(cell.calls(70 if is_serial else 150 if cell.way.name == "paced" else 400, "work"))
    cell.wait_started(jobs, len(jobs) // 5)

    now, expected = db.value("select clock_timestamp()"), forecast(db.connect(), jobs[-1])
    wait_until(lambda: cell.started(jobs[-1:]), 3 * DEADLINE_S)
    waited = db.value("select started_at from supervisor.jobs where id = %s", [jobs[-1]]) - now

    assert expected.start is not None, expected.unknown
    assert (expected.start.earliest - now) / 2 <= waited <= 2 * (expected.start.latest - now)
    assert expected.start.latest - now <= 6 * waited + timedelta(seconds=5)


def test_a_worker_the_try_command_and_the_test_helpers_give_the_same_hooks_and_path(db, cell):
    cell.env["CONTRACT_LAZY"] = "yes"
    (cell.folder / "vendor").mkdir()
    (cell.folder / "vendor/vendored.py").write_text("NAME = 'vendored'")
    [jobs] = cell.enqueue(cell.jobs(1, "inspect"))
    payload, item = db.value("select payload from supervisor.job"), {"name": "test", "action": "inspect"}
    in_test = f"subject.apply(kwargs={item})" if cell.way.name == "celery" else f"run_job(NewJob('subject', {item}))"
    if cell.way.is_django:
        in_test = f"run_job(subject.new_job(**{item}))"
    imports = f"from {HANDLERS} import subject; from supervisor import NewJob; from supervisor.testing import run_job"

    cell.python("-m", "supervisor", "try", cell.way.kind, json.dumps(payload))
    cell.python("-c", f"{imports}; {in_test}")
    cell.start()
    wait_status(db, jobs, "done")

    takes_value = not cell.differs("no_hook_values")
    assert cell.notes("seen") == [["weights" if takes_value else "nothing", "vendored"]] * 3
    assert cell.notes("hook") == [["model"]] * 3 * takes_value


# ---- a job is done only when its handler has finished its work


def ends_of(db, jobs):
    return set(db.rows("select status, reason from supervisor.jobs where id = any(%s)", [jobs]))


def check_the_end_after_a_commit(db, cell, jobs):
    has_committed = not (cell.differs("no_job") or cell.differs("commits_last"))
    reason = "committed" if has_committed else "no_retry" if cell.differs("no_job") else "attempts"
    assert ends_of(db, jobs) == {("dead", reason)}
    assert db.value("select exists (select from written)") == has_committed


def test_an_exception_after_the_commit_makes_the_job_dead(db, cell):
    [jobs] = cell.enqueue(cell.calls(1, "commit_raise", max_attempts=1))

    cell.start()
    wait_status(db, jobs, "dead")

    check_the_end_after_a_commit(db, cell, jobs)


def test_a_run_that_returns_because_it_must_stop_was_interrupted(db, cell):
    service = cell.start(drain_timeout_s=0.1)
    [jobs] = cell.enqueue(cell.calls(1, "give_up"))
    cell.wait_started(jobs)

    service.send(signal.SIGTERM)
    if cell.differs("no_job"):  # such a task cannot be repeated, so the stop waits for it
        service.wait_event("drain.waiting", DEADLINE_S)
        service.hurry()
    service.wait_exit()

    assert ends_of(db, jobs) == {("dead", "crashes") if cell.differs("no_job") else ("queued", None)}
    assert db.rows("select name from supervisor.step where state = 'done'") == []


def test_the_next_job_of_a_key_does_not_run_beside_a_call_that_has_timed_out(db, cell):
    service = cell.start()
    neighbour = busy_neighbour(cell)
    hanging, following = cell.enqueue(
        cell.jobs(1, "ledger_hang", ordering_key="ledger", timeout=2, max_attempts=1),
        cell.jobs(1, "ledger", ordering_key="ledger"),
    )

    if cell.way.is_async:
        service.wait_event("job.thread_stuck", DEADLINE_S)
        [other] = cell.enqueue(cell.neighbours(1))
        wait_status(db, other, "done")
        assert ends_of(db, hanging + neighbour) == {("running", None)}
        cell.finish()
    wait_status(db, following, "done")

    assert (ends_of(db, hanging), cell.notes("ledger")) == ({("dead", "attempts")}, [["alone"]] * 2)
    assert not cell.way.is_async or cell.started(neighbour) == neighbour


def results(db, jobs):
    def result(job_id):
        try:
            return result_of(db.connect(), job_id, timeout=DEADLINE_S)
        except ResultNotStored as error:
            return next(remedy for remedy in ("result_for", "set_result") if remedy in str(error))

    return [result(job_id) for job_id in jobs]


def enqueue_one_by_one(db, cell, actions):
    """Yield a job for each action once the previous one is done, so that no two share a batch."""
    for action in actions:
        [[job_id]] = cell.enqueue(cell.jobs(1, action))
        yield job_id
        wait_status(db, [job_id], "done")


def test_a_value_without_result_for_does_not_read_as_none(db, cell):
    cell.env["CONTRACT_RESULT_FOR"] = "0"
    cell.start()

    found = results(db, enqueue_one_by_one(db, cell, ["value", "return", "commit"]))

    assert found == [None if cell.differs("no_job") else "result_for", None, None]


def test_a_value_after_the_commit_is_missed_without_result_for(db, cell):
    cell.env["CONTRACT_RESULT_FOR"] = "0"
    service = cell.start()

    jobs = list(enqueue_one_by_one(db, cell, ["commit_value", "commit"]))
    service.stop()  # the handlers have returned

    assert results(db, jobs) == [None if cell.differs("no_job") else "result_for", None]


def test_a_result_is_stored_whole_even_if_it_comes_after_the_commit(db, cell):
    cell.env["CONTRACT_RESULT_FOR"] = "60"
    cell.start()

    found = results(db, enqueue_one_by_one(db, cell, ["nul", "commit_value", "commit"]))

    assert found == ([None] * 3 if cell.differs("no_job") else ["a\0b\\u0000", "a value", None])


def test_the_test_helpers_end_a_job_as_a_worker_does(db, cell):
    cell.env["CONTRACT_RESULT_FOR"] = "60"
    raising, nul = cell.enqueue(cell.jobs(1, "commit_raise", max_attempts=1), cell.jobs(1, "nul"))
    item = {"name": "test", "action": "give_up"}
    new_job = f"subject.new_job(**{item})" if cell.way.is_django else f"NewJob('subject', {item})"
    imports = f"import os, psycopg; from {HANDLERS} import subject; from supervisor import NewJob, testing"
    if cell.way.name == "celery":
        imports += f"; from supervisor.celery import handlers; handlers.declare('{HANDLERS}:app')"

    connect = "psycopg.connect(os.environ['SUPERVISOR_DATABASE_URL'], autocommit=True)"
    cell.python("-c", f"{imports}; testing.drain({connect})")

    check_the_end_after_a_commit(db, cell, raising)
    if not cell.differs("no_job"):
        assert results(db, nul) == ["a\0b\\u0000"]
        assert cell.python("-c", f"{imports}; print(testing.run_job({new_job}, cancel=True).status)") == "cancelled\n"
