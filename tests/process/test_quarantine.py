"""A kind that has had a worker killed runs apart from other kinds, and a job that must not be repeated is not."""

import os
import signal

import pytest

from bench.tools.ports import free_port
from supervisor import cancel_jobs
from supervisor.core.runtime import exit_codes
from supervisor.queues import set_queue
from tests.process.apart import DEADLINE_S, ROOM_FOR_TWO, most_at_once, pids, start, wait_started, wait_status
from tests.process.quarantines import quarantine
from tests.support.cli import Cli
from tests.support.jobs import enqueue, job
from tests.support.waiting import wait_until


@pytest.mark.parametrize(("how", "cause"), [("hang", "timeout"), ("crash", "crash")])
def test_a_kind_that_has_cost_one_worker_costs_healthy_jobs_nothing_more(db, service, tmp_path, how, cause):
    one = start(service, health_port="auto")
    assert quarantine(db, one, "a.flaky", how)["cause"] == cause
    healthy = enqueue(db, "a.healthy", {"file": str(tmp_path / "end")})
    wait_started(db, healthy)

    for _ in range(2):
        wait_status(db, enqueue(db, "a.flaky", {"how": how}), "dead")
    (tmp_path / "end").touch()
    wait_status(db, healthy, "done")

    assert len(pids(db, healthy)) == 1
    assert one.metric("supervisor_quarantined", kind="a.flaky") == 1
    db.wait_for("select detail -> 'quarantined' from supervisor.parent", {"a.flaky": cause}, DEADLINE_S)
    assert one.stop() == exit_codes.OK


def test_a_kind_whose_jobs_never_run_again_after_a_crash_is_quarantined_but_not_its_bystanders(db, service, tmp_path):
    one = start(service)
    for bystander in ("a.healthy", "a.flaky"):
        wait_started(db, enqueue(db, bystander, {"file": str(tmp_path / "end")}, max_crashes=0, timeout=600))
        assert not one.events("kind.quarantined")
        wait_status(db, enqueue(db, "a.fragile", {"how": "crash"}, max_crashes=0), "dead")

    one.wait_event("kind.quarantined", DEADLINE_S)
    assert one.stop() == exit_codes.OK
    assert [event["kind"] for event in one.events("kind.quarantined")] == ["a.fragile"]


def test_an_operator_ends_a_quarantine_and_an_isolated_kind_gets_no_advice_to_isolate(db, service, tmp_path):
    cli = Cli(tmp_path, SUPERVISOR_DATABASE_URL=db.conninfo)
    db.execute("insert into supervisor.quarantine values ('a.alone', 'crash', 600, now() + '600 s')")
    supervisor = start(service)
    quarantine(db, supervisor)
    db.wait_for("select count(*)::int from supervisor.quarantine", 2, DEADLINE_S)

    assert cli("kinds", "end-quarantine", "a.fragile").out == "a.fragile is no longer in quarantine\n"

    db.wait_for("select detail -> 'quarantined' from supervisor.parent", {"a.alone": "crash"}, DEADLINE_S)
    wait_status(db, later := enqueue(db, "a.fragile") + enqueue(db, "a.flaky", timeout=600), "done")
    assert len(set(pids(db, later))) == 1
    assert db.value("select supervisor.end_quarantine('a.fragile')") is False
    assert "isolated" not in supervisor.wait_event("kind.quarantined", kind="a.alone")["remedy"]
    assert "kinds end-quarantine a.alone" in cli("doctor", "--json").out


def test_quarantined_jobs_share_processes_and_use_the_slots_of_the_regular_worker(db, service, tmp_path):
    one = start(service, concurrency=5, **ROOM_FOR_TWO)
    quarantine(db, one)
    waits = {"how": "wait", "file": str(tmp_path / "end")}
    apart = enqueue(db, "a.fragile", waits, count=4)
    wait_started(db, apart)
    healthy = enqueue(db, "a.healthy", {"file": waits["file"]}, count=4)
    wait_started(db, healthy, 1)
    one.wait_event("worker.ready", count=2)

    (tmp_path / "end").touch()
    wait_status(db, apart + healthy, "done")

    assert most_at_once(db, apart + healthy) == 5
    assert len(set(pids(db, apart))) == 2
    assert not set(pids(db, apart)) & set(pids(db, healthy))
    assert db.rows("select id from supervisor.history where attempts <> 1") == []


@pytest.mark.parametrize("prefetch", [{}, {"prefetch": 5}], ids=["growing claims", "large claims"])
def test_the_limits_of_a_queue_count_jobs_in_extra_workers(db, service, tmp_path, prefetch):
    one = start(service, **prefetch)
    quarantine(db, one)
    set_queue(db.connect(), "video", max_per_worker=2)
    jobs = enqueue(db, "a.fragile", {"how": "wait", "file": str(tmp_path / "end")}, count=6, queue="video")
    wait_started(db, jobs, 2)
    wait_status(db, enqueue(db, "a.healthy", {"file": "/"}), "done")

    (tmp_path / "end").touch()
    wait_status(db, jobs, "done")

    assert most_at_once(db, jobs) == 2


def test_a_worker_at_its_limit_for_one_queue_is_still_woken_for_others(db, service, tmp_path):
    set_queue(db.connect(), "video", max_per_worker=2)
    start(service, prefetch=5)
    for queue in ("video", "default") * 3:  # the worker learns of the limit, and the wakes of the start pass
        wait_status(db, enqueue(db, "a.healthy", {"file": "/"}, queue=queue), "done")
    jobs = enqueue(db, "a.healthy", {"file": str(tmp_path / "end")}, count=6, queue="video")
    wait_started(db, jobs, 2)

    for _ in range(3):
        wait_status(db, enqueue(db, "a.healthy", {"file": "/"}), "done")

    (tmp_path / "end").touch()
    wait_status(db, jobs, "done")


def test_a_job_for_the_main_thread_blocks_its_worker_from_an_extra_worker_too(db, service, tmp_path):
    one = start(service, env={"MAIN_THREAD": "1"})
    quarantine(db, one, "a.main")
    end = {"file": str(tmp_path / "end")}
    healthy = enqueue(db, "a.healthy", end)
    wait_started(db, healthy)
    jobs = enqueue(db, "a.main", {"how": "wait", **end}, count=3)
    wait_started(db, jobs, 1)

    (tmp_path / "end").touch()
    wait_status(db, jobs + healthy, "done")

    assert most_at_once(db, jobs) == 1
    assert pids(db, jobs)[0] not in pids(db, healthy)


def test_kinds_take_turns_if_there_is_room_for_only_one(db, service, tmp_path):
    one = start(service, extra_workers=1)
    long = "a." + "long_" * 12
    quarantine(db, one)
    quarantine(db, one, long)
    first = enqueue(db, "a.fragile", {"how": "wait", "file": str(tmp_path / "end")})
    wait_started(db, first)
    second = enqueue(db, long, count=30)
    healthy = enqueue(db, "a.healthy", {"file": "/"})
    wait_status(db, healthy, "done")
    assert pids(db, second) == []

    (tmp_path / "end").touch()
    wait_status(db, first + second, "done")

    assert not set(pids(db, second)) & set(pids(db, first + healthy))


def test_kinds_that_take_turns_do_not_start_a_process_for_every_few_jobs(db, service):
    kinds = ["a.fragile", "a.flaky", "a." + "long_" * 12]
    db.execute("insert into supervisor.quarantine select unnest(%s::text[]), 'crash', 600, now() + '600 s'", [kinds])
    jobs = [job_id for _ in range(20) for kind in kinds for job_id in enqueue(db, kind)]

    start(service, extra_workers=1, env={"START_S": "0.2"})
    wait_status(db, jobs, "done")

    assert len(kinds) <= len(set(pids(db, jobs))) <= 2 * len(kinds)


def test_a_kind_is_released_once_it_has_behaved(db, service):
    one = start(service, quarantine_s=0.2)
    quarantine(db, one)
    wait_status(db, apart := enqueue(db, "a.fragile"), "done")
    one.wait_event("kind.released", DEADLINE_S, kind="a.fragile")
    wait_status(db, enqueue(db, "a.healthy", {"file": "/"}), "done")

    wait_status(db, later := enqueue(db, "a.fragile"), "done")

    assert pids(db, later) == one.worker_pids() != pids(db, apart)


def kill_while_running(db, one, file, count=1):
    jobs = enqueue(db, "a.healthy", {"file": str(file)}, count=count)
    wait_started(db, jobs)
    os.kill(pids(db, jobs)[0], signal.SIGKILL)
    one.wait_event("kind.quarantined", DEADLINE_S, kind="a.healthy")
    return jobs


@pytest.mark.parametrize("count", [1, 3], ids=["alone", "suspects"])
def test_a_kind_that_was_killed_from_outside_is_released_when_its_jobs_have_succeeded(db, service, tmp_path, count):
    rare_beats = {"lease_s": 900, "renew_every_s": 300}
    one, other = start(service, **rare_beats), start(service, queues="other", **rare_beats)
    jobs = kill_while_running(db, one, tmp_path / "end", count)
    other.wait_event("kind.quarantined", DEADLINE_S, kind="a.healthy")

    (tmp_path / "end").touch()
    wait_status(db, jobs, "done")

    for supervisor in (one, other):
        supervisor.wait_event("kind.released", DEADLINE_S, kind="a.healthy")
    wait_status(db, later := enqueue(db, "a.healthy", {"file": "/"}), "done")
    assert pids(db, later) == one.worker_pids()


def test_a_blamed_job_may_succeed_in_a_supervisor_without_quarantines(db, service, tmp_path):
    one = start(service, drain_timeout_s=0.1)
    jobs = kill_while_running(db, one, tmp_path / "end")
    other = start(service, queues="other", renew_every_s=0.5)
    other.wait_event("kind.quarantined", DEADLINE_S, kind="a.healthy")
    one.stop()

    (tmp_path / "end").touch()
    start(service, extra_workers=0)
    wait_status(db, jobs, "done")

    other.wait_event("kind.released", DEADLINE_S, kind="a.healthy")


def test_a_segfault_keeps_its_kind_in_quarantine_although_the_job_succeeds(db, service, tmp_path):
    one = start(service)
    wait_started(db, jobs := enqueue(db, "a.healthy", {"file": str(tmp_path / "end")}))
    os.kill(pids(db, jobs)[0], signal.SIGSEGV)
    one.wait_event("kind.quarantined", DEADLINE_S, kind="a.healthy")

    (tmp_path / "end").touch()
    wait_status(db, jobs, "done")

    db.wait_for("select has_run and expires_at > now() and blamed is null from supervisor.quarantine", True, DEADLINE_S)


def test_without_extra_workers_nothing_is_quarantined(db, service):
    one = start(service, extra_workers=0)
    wait_status(db, enqueue(db, "a.fragile", {"how": "crash"}), "dead")

    wait_status(db, later := enqueue(db, "a.fragile"), "done")

    assert pids(db, later) == one.wait_workers(1)
    assert one.events("kind.quarantined") == []


def test_if_a_start_hook_binds_a_port_the_supervisor_warns_once_and_goes_on(db, service):
    one = start(service, env={"BIND_PORT": str(free_port())})
    quarantine(db, one)

    later = enqueue(db, "a.fragile", count=3) + enqueue(db, "a.alone", count=3)
    one.wait_event("isolation.suspended", 30 + DEADLINE_S)  # the pauses between the attempts take half a minute
    wait_status(db, later, "done")

    assert set(pids(db, later)) == set(one.wait_workers(1))
    [said] = one.events("extra_workers.unavailable")
    assert "bind_port" in said["reason"]
    db.wait_for("select detail -> 'isolation_suspended' from supervisor.parent", True, DEADLINE_S)
    assert db.rows("select id from supervisor.history where attempts <> 1 or crashes <> 0") == []
    assert one.stop() == exit_codes.OK


@pytest.mark.parametrize("reason", ["timeout", "cancel"])
def test_a_worker_is_killed_only_after_its_unrepeatable_job_has_finished(db, service, tmp_path, reason):
    one = start(service)
    fax = enqueue(db, "a.fax", {"file": str(tmp_path / "end")})
    hung = enqueue(db, "a.flaky" if reason == "timeout" else "a.fragile", {"how": "hang"})
    wait_started(db, fax + hung)
    if reason == "cancel":
        cancel_jobs(db.connect(), hung[0], force=True, grace=0)
    one.wait_event("worker.kill_deferred", DEADLINE_S)
    wait_status(db, other := enqueue(db, "a.healthy", {"file": "/"}), "done")

    (tmp_path / "end").touch()
    wait_status(db, fax, "done")
    wait_until(lambda: job(db, hung[0])["status"] in ("dead", "cancelled"), DEADLINE_S)

    assert len(pids(db, fax)) == 1
    assert pids(db, other) != pids(db, fax), "the replacement had to wait"


def test_a_job_that_is_unrepeatable_only_by_its_own_options_is_dead_with_the_cause(db, service, tmp_path):
    start(service)
    [fax] = enqueue(db, "a.healthy", {"file": str(tmp_path / "end")}, max_attempts=1, max_crashes=0)
    wait_started(db, [fax])

    [hung] = enqueue(db, "a.flaky", {"how": "hang"})
    wait_status(db, [fax, hung], "dead")

    assert len(pids(db, [fax])) == 1
    assert f"because job {hung} (a.flaky) did not stop in time" in job(db, fax)["last_error"]


def test_the_status_shows_the_replacement_worker_without_waiting_for_the_next_heartbeat(db, service):
    one = start(service, lease_s=900, renew_every_s=300)
    quarantine(db, one)
    replacement = one.wait_event("worker.ready", DEADLINE_S, count=2)["pid"]
    db.wait_for("select detail #> '{workers,0,pid}' from supervisor.parent", replacement, DEADLINE_S)


def test_other_supervisors_and_the_next_deploy_adopt_a_quarantine_without_extending_it(db, service):
    rare_beats = {"lease_s": 900, "renew_every_s": 300}
    first, other = start(service, **rare_beats), start(service, queues="other", **rare_beats)
    quarantine(db, first)
    other.wait_event("kind.quarantined", DEADLINE_S, kind="a.fragile", cause="crash")
    assert first.stop() == exit_codes.OK
    expiry = db.value("select expires_at from supervisor.quarantine")
    assert other.stop() == exit_codes.OK

    jobs = enqueue(db, "a.fragile")
    deployed = start(service, health_port="auto")
    wait_status(db, jobs, "done")

    assert pids(db, jobs) != deployed.worker_pids()
    assert deployed.metric("supervisor_quarantined", kind="a.fragile") == 1
    db.wait_for("select expires_at from supervisor.quarantine where has_run", expiry, DEADLINE_S)
    wait_status(db, enqueue(db, "a.fragile", {"how": "crash"}), "dead")
    db.wait_for("select expires_at > %s and not has_run from supervisor.quarantine", True, DEADLINE_S, [expiry])
