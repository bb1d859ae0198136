"""A job that needs an extra worker stays in the queue until there is a process and memory for it."""

import pytest

from supervisor.queues import set_queue
from tests.process.apart import CONTAINER, DEADLINE_S, most_at_once, pids, start, wait_started, wait_status
from tests.process.quarantines import quarantine
from tests.support.cli import cli  # noqa: F401
from tests.support.jobs import enqueue
from tests.support.service import ROOT

# ruff: noqa: F811 - the fixture

_CLAIMS = "select sum(claims)::int from supervisor.jobs where id = any(%s)"
_WAITS = "select detail -> 'kinds_wait' from supervisor.parent"
_BLOCKED_CLAIMS = """select count(*)::int from pg_stat_activity
    where datname = current_database() and wait_event = 'advisory' and application_name ~ 'worker'"""


@pytest.mark.parametrize(
    ("kind", "settings"), [("a.alone", {}), ("a.alone", {"queue": "limited"}), ("a.warm", {})], ids=str
)
def test_each_job_of_a_backlog_is_claimed_once(db, service, tmp_path, kind, settings):
    set_queue(db.connect(), "limited", max_running=5)
    jobs = enqueue(db, kind, {"how": "wait", "file": str(tmp_path / "end")}, count=8, **settings)
    start(service, isolated_workers=1)
    wait_started(db, jobs, 1)

    wait_status(db, enqueue(db, "a.healthy", {"file": "/"}, count=20, priority=1), "done")
    assert db.value(_CLAIMS, [jobs]) == 1
    (tmp_path / "end").touch()
    wait_status(db, jobs, "done")

    assert db.value(_CLAIMS, [jobs]) == len(jobs)
    assert db.rows("select job_id from effects where note = 'start' and kind = %s order by at", [kind]) == [
        (one,) for one in jobs
    ]


def test_running_jobs_reserve_their_memory_and_later_jobs_leave_the_rest_to_the_first(db, service, cli, tmp_path):
    (tmp_path / "sitecustomize.py").write_text(CONTAINER)
    start(service, renew_every_s=0.5, env={"PYTHONPATH": f"{ROOT}:{tmp_path}"})
    large = enqueue(db, "a.large", {"file": str(tmp_path / "end")}, count=2)
    wait_started(db, large, 1)
    db.wait_for(_WAITS, {"a.large": "memory"}, DEADLINE_S)

    small = enqueue(db, "a.alone")
    db.wait_for(_WAITS, {"a.large": "memory", "a.alone": "memory"}, DEADLINE_S)
    assert db.value(_CLAIMS, [large + small]) == 1
    db.wait_for("select detail -> 'bottlenecks' from supervisor.parent", ["memory"], DEADLINE_S)
    assert "a.alone, a.large are limited by memory" in cli("doctor", "--json").out
    (tmp_path / "end").touch()

    wait_status(db, large + small, "done")
    assert most_at_once(db, large) == 1


@pytest.mark.parametrize("kind", ["a.alone", "a.fragile"])
def test_only_one_job_is_claimed_while_processes_start(db, service, tmp_path, kind):
    gate = tmp_path / "gate"
    one = start(service, renew_every_s=0.5, env={"START_GATE": str(gate)})
    quarantine(db, one)
    one.wait_event("worker.ready", count=2)
    gate.touch()

    jobs = enqueue(db, kind, count=6)
    db.wait_for(_WAITS, {kind: "process_starts" if kind == "a.alone" else "quarantine"}, DEADLINE_S)
    assert db.value(_CLAIMS, [jobs]) == 1
    gate.unlink()

    wait_status(db, jobs, "done")


def test_a_burst_that_arrives_during_a_claim_is_not_claimed_beyond_the_room(db, service, tmp_path):
    start(service)
    wait_status(db, enqueue(db, "a.healthy", {"file": "/"}), "done")
    holder = db.connect()
    holder.execute("select pg_advisory_lock(supervisor.claims_key())")
    enqueue(db, "a.healthy", {"file": "/"}, count=2)
    db.wait_for(_BLOCKED_CLAIMS, 1, DEADLINE_S)

    jobs = enqueue(db, "a.warm", {"how": "wait", "file": str(tmp_path / "end")}, count=6)
    holder.close()

    wait_started(db, jobs, 1)
    assert db.value(_CLAIMS, [jobs]) == 1
    (tmp_path / "end").touch()


def test_jobs_wait_out_a_failing_start_hook(db, service, cli, tmp_path):
    outage, gate = tmp_path / "outage", tmp_path / "gate"
    one = start(service, env={"START_ERROR": str(outage), "START_GATE": str(gate)})
    quarantine(db, one)
    one.wait_event("worker.ready", count=2)
    outage.touch()

    jobs = enqueue(db, "a.alone") + enqueue(db, "a.fragile")
    one.wait_event("hook.failed", DEADLINE_S, count=3)
    outage.rename(gate)  # more failures would suspend isolation while the doctor runs
    db.wait_for("select detail ->> 'start_failure' <> '' from supervisor.parent", True, DEADLINE_S)
    assert "the model store is down" in cli("doctor", "--json").out
    assert pids(db, jobs) == []
    gate.unlink()

    wait_status(db, jobs, "done")
    assert not set(pids(db, jobs)) & set(one.worker_pids())


def test_quarantined_jobs_that_compute_are_paced(db, service):
    one = start(service, concurrency=20)
    quarantine(db, one, "a.compute")

    wait_status(db, jobs := enqueue(db, "a.compute", count=24), "done")

    assert most_at_once(db, jobs) <= 10
