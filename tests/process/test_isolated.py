"""With `isolated=True`, each run has a process of its own, and otherwise behaves like any run."""

import os
import signal

import pytest

from supervisor import cancel_jobs, handler, result_of
from supervisor.core.model.isolation import check_isolation
from supervisor.core.runtime import exit_codes
from supervisor.core.runtime.platform.processes import start_time_of
from supervisor.errors import InvalidHandler
from tests.process.apart import DEADLINE_S, most_at_once, pids, start, wait_started, wait_status
from tests.support.jobs import enqueue, job
from tests.support.waiting import wait_until


@pytest.mark.parametrize("extra_workers", [None, 0])
def test_even_the_first_hang_or_crash_touches_no_other_job(db, service, tmp_path, extra_workers):
    one = start(service, extra_workers=extra_workers)
    end = {"file": str(tmp_path / "end")}
    others = enqueue(db, "a.healthy", end) + enqueue(db, "a.alone", {"how": "wait", **end}, count=2)
    wait_started(db, others)

    [hung], [crashed] = (
        enqueue(db, "a.alone", {"how": "hang"}, timeout=0.5),
        enqueue(db, "a.alone", {"how": "crash"}),
    )
    wait_status(db, [hung, crashed], "dead")
    (tmp_path / "end").touch()
    wait_status(db, others, "done")

    assert (job(db, hung)["reason"], job(db, crashed)["reason"]) == ("attempts", "crashes")
    assert len(pids(db, others)) == len(set(pids(db, others))) == 3
    assert one.events("kind.quarantined") == []
    wait_until(lambda: sum(process.pid in pids(db, others) for process in one.processes()) == 1, DEADLINE_S)
    assert one.stop() == exit_codes.OK


def test_transactions_retries_results_logs_steps_and_batches_work_as_usual(db, service, tmp_path):
    batch = enqueue(db, "a.batch", {"file": str(tmp_path / "sizes")}, count=4)
    start(service, retry_base_s=0.02)
    [commit], flow = enqueue(db, "a.commit", {"value": 21}), enqueue(db, "a.flow")

    wait_status(db, [commit, *flow, *batch], "done")

    assert (result_of(db.connect(), commit), job(db, commit)["attempts"]) == (42, 2)
    assert db.effects("done") == {commit: 1}
    db.wait_for(
        "select count(*)::int from supervisor.run_log r where job_id = %s and r::text like '%%doubling 21%%'",
        2,
        DEADLINE_S,
        [commit],
    )
    steps = db.rows("select note, pid from effects where job_id = %s order by at", flow)
    assert [note for note, _ in steps] == ["first", "second"]
    assert steps[0][1] != steps[1][1]
    assert (tmp_path / "sizes").read_text() == "4\n"


def test_the_process_for_the_next_run_is_started_in_advance(db, service):
    one = start(service, log_level="debug")
    wait_status(db, enqueue(db, "a.alone"), "done")
    reserve = one.wait_event("extra_worker.started", DEADLINE_S, kind="")

    wait_status(db, later := enqueue(db, "a.alone"), "done")

    assert pids(db, later) == [reserve["pid"]]
    assert one.stop() == exit_codes.OK


def test_a_daemon_that_a_run_has_started_ends_with_its_process(db, service, tmp_path):
    start(service)

    wait_status(db, enqueue(db, "a.daemon", {"file": str(tmp_path / "pid")}), "done")

    wait_until(lambda: start_time_of(int((tmp_path / "pid").read_text())) is None, DEADLINE_S)


def test_a_cancellation_reaches_the_run(db, service):
    start(service)
    wait_started(db, jobs := enqueue(db, "a.polite"))

    cancel_jobs(db.connect(), jobs[0])

    wait_status(db, jobs, "cancelled")
    assert db.effects("stopped") == {jobs[0]: 1}


@pytest.mark.parametrize("in_child", [False, True])
def test_a_run_that_exceeds_its_memory_limit_fails_with_a_clear_error(db, service, tmp_path, in_child):
    start(service)
    end = {"file": str(tmp_path / "end")}
    wait_started(db, modest := enqueue(db, "a.grow", {"mib": 20, **end}))

    wait_status(db, greedy := enqueue(db, "a.grow", {"mib": 100, "in_child": in_child, **end}), "dead")
    (tmp_path / "end").touch()
    wait_status(db, modest, "done")

    row = job(db, greedy[0])
    assert (row["attempts"], row["crashes"]) == (1, 0)
    assert row["last_error"].startswith("memory limit: it used ")
    assert "more than its max_memory_mb=60" in row["last_error"]


def test_memory_that_is_shared_with_children_counts_once_and_a_mapped_file_does_not_count(db, service, tmp_path):
    start(service)
    (tmp_path / "large").write_bytes(bytes(100 * 2**20))

    wait_status(db, enqueue(db, "a.share", {"file": str(tmp_path / "large")}), "done")


def test_jobs_beyond_the_limit_of_processes_leave_their_slots_to_other_kinds(db, service, tmp_path):
    jobs = enqueue(db, "a.alone", {"how": "wait", "file": str(tmp_path / "end")}, count=8)
    start(service, concurrency=4, isolated_workers=2)
    wait_started(db, jobs, 2)

    wait_status(db, enqueue(db, "a.healthy", {"file": "/"}, count=5), "done")
    db.wait_for("select detail -> 'bottlenecks' ? 'extra_workers' from supervisor.parent", True, DEADLINE_S)
    (tmp_path / "end").touch()
    wait_status(db, jobs, "done")

    assert most_at_once(db, jobs) == 2
    assert db.rows("select id from supervisor.history where attempts <> 1") == []


def test_a_run_outlives_the_worker_that_claimed_it_and_keeps_its_slot(db, service, tmp_path):
    one = start(service, concurrency=2)
    end = {"file": str(tmp_path / "end")}
    wait_started(db, apart := enqueue(db, "a.alone", {"how": "wait", **end}))

    os.kill(one.wait_workers(1)[0], signal.SIGKILL)
    one.wait_event("worker.ready", DEADLINE_S, count=2)
    wait_started(db, healthy := enqueue(db, "a.healthy", end, count=3), 1)
    db.wait_for("select count(*)::int from supervisor.job where lease is not null", 2, DEADLINE_S)
    (tmp_path / "end").touch()
    wait_status(db, apart + healthy, "done")

    assert len(pids(db, apart)) == 1
    assert most_at_once(db, apart + healthy) == 2


@pytest.mark.parametrize("how", ["sigterm", "parent_killed"])
def test_a_stop_lets_isolated_runs_finish_and_starts_no_others(db, service, tmp_path, how):
    jobs = enqueue(db, "a.alone", {"how": "wait", "file": str(tmp_path / "end")}, count=4)
    one = start(service, concurrency=2, lease_s=6)
    wait_started(db, jobs, 2)

    one.send(signal.SIGTERM) if how == "sigterm" else one.kill()
    one.wait_event("worker.draining", DEADLINE_S, count=3)
    (tmp_path / "end").touch()

    wait_status(db, jobs[:2], "done")
    db.wait_for("select count(*)::int from supervisor.job where lease is null and attempts = 0", 2, DEADLINE_S)
    wait_until(lambda: not one.processes(), DEADLINE_S)
    assert how != "sigterm" or one.wait_exit() == exit_codes.OK


def test_a_memory_limit_needs_a_process_of_its_own():
    with pytest.raises(InvalidHandler, match="add isolated=True"):
        handler("a.refused", max_memory_mb=100)(lambda: None)


def test_a_memory_limit_in_bytes_gets_a_warning():
    with pytest.warns(RuntimeWarning, match="write max_memory_mb=500$"):
        check_isolation("a.bytes", True, 500 * 1024 * 1024, None)


def test_shared_memory_counts_towards_the_limit(db, service, tmp_path):
    start(service, env={"PRELOAD_MB": "60"})

    wait_status(db, jobs := enqueue(db, "a.indirect", {"shared": True, "file": str(tmp_path / "end")}), "dead")

    assert job(db, jobs[0])["last_error"].startswith("memory limit")


def test_using_preloaded_data_gets_a_warning_but_does_not_count_towards_the_limit(db, service, tmp_path):
    one = start(service, env={"PRELOAD_MB": "60"})
    jobs = enqueue(db, "a.indirect", {"shared": False, "file": str(tmp_path / "end")}, count=2)
    wait_started(db, jobs)

    one.wait_event("isolated.memory_copied", DEADLINE_S, kind="a.indirect")
    (tmp_path / "end").touch()

    wait_status(db, jobs, "done")
    assert len(one.events("isolated.memory_copied")) == 1


def test_slow_hooks_and_ended_threads_get_one_warning_each_and_holding_the_gil_gets_none(db, service):
    one = start(service, env={"START_S": "0.8"}, retry_base_s=0.02)
    jobs = enqueue(db, "a.alone", {"how": "thread"}, count=2) + enqueue(db, "a.alone", {"how": "freeze", "file": "2"})
    wait_status(db, jobs + enqueue(db, "a.commit", {"value": 1}) + enqueue(db, "a.flow"), "done")

    assert one.stop() == exit_codes.OK
    assert [said["threads"] for said in one.events("isolated.threads_ended")] == [["uploader"]]
    assert len(one.events("isolated.slow_hook", hook="tests.process.apart_handlers.load_model")) == 1
    assert one.events("worker.blocked", kinds=["a.alone"]) == []
