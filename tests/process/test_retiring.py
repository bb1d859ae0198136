"""A worker that is being recycled finishes its jobs while its replacement already works."""

import pytest

from bench.tools.ports import free_port
from supervisor import cancel_jobs
from supervisor.core.runtime import exit_codes
from tests.process.apart import DEADLINE_S, most_at_once, pids, start, wait_started, wait_status
from tests.support.jobs import enqueue, job
from tests.support.waiting import wait_until


def test_long_jobs_outlast_the_drain_timeout_while_the_replacement_works(db, service, tmp_path):
    long = enqueue(db, "a.healthy", {"file": str(tmp_path / "end")}, count=2, max_attempts=1)
    one = start(service, concurrency=3, max_jobs=3, drain_timeout_s=0.1)
    wait_started(db, long)

    wait_status(db, short := enqueue(db, "a.healthy", {"file": "/"}, count=7), "done")
    (tmp_path / "end").touch()
    wait_status(db, long, "done")

    assert len(pids(db, long)) == 2
    assert most_at_once(db, long + short) == 3
    assert len(set(pids(db, long + short))) == 3
    one.wait_event(
        "worker.exited",
        DEADLINE_S,
        role="retired",
        why=f"worker 0 (pid {pids(db, long)[0]}): it exited after its last job",
    )


@pytest.mark.parametrize("cause", ["setting", "port"])
def test_without_an_extra_worker_jobs_are_interrupted_only_for_jobs_that_wait(db, service, tmp_path, cause):
    long = enqueue(db, "a.healthy", {"file": str(tmp_path / "end")})
    first = enqueue(db, "a.healthy", {"file": "/"})
    without = {"extra_workers": 0} if cause == "setting" else {"env": {"BIND_PORT": str(free_port())}}
    one = start(service, max_jobs=2, drain_timeout_s=0.1, poll_every_s=0.1, health_port="auto", **without)
    wait_status(db, first, "done")
    polls = one.metric("supervisor_polls_total")
    wait_until(lambda: one.metric("supervisor_polls_total") > polls + 15, DEADLINE_S, rest_s=0.2)
    assert len(pids(db, long)) == 1
    assert job(db, long[0])["status"] == "running"

    wait_status(db, enqueue(db, "a.healthy", {"file": "/"}), "done")
    (tmp_path / "end").touch()
    wait_status(db, long, "done")

    assert len(pids(db, long)) == 2
    assert len(one.events("extra_workers.unavailable")) == (cause == "port")
    assert one.stop() == exit_codes.OK


def test_retired_workers_do_not_pile_up(db, service, tmp_path):
    end = {"file": str(tmp_path / "end")}
    one = start(service, max_jobs=1, extra_workers=1)
    wait_started(db, jobs := enqueue(db, "a.healthy", end, count=4), 2)
    db.wait_for("select count(*)::int from supervisor.job where lease is not null", 2, DEADLINE_S)

    (tmp_path / "end").touch()
    wait_status(db, jobs, "done")

    assert most_at_once(db, jobs) == 2
    assert len(pids(db, jobs)) == len(set(pids(db, jobs))) == 4
    assert one.stop() == exit_codes.OK


def test_the_age_limit_keeps_its_deadline_but_spares_an_unrepeatable_job(db, service, tmp_path):
    end = {"file": str(tmp_path / "end")}
    one = start(service, max_age_s=1.5, drain_timeout_s=0.1)
    ordinary = enqueue(db, "a.healthy", end)
    db.wait_for("select count(*) >= 2 from effects where note = 'start'", True, DEADLINE_S)
    cancel_jobs(db.connect(), ordinary)
    wait_started(db, fax := enqueue(db, "a.fax", end))
    recycled = len(one.events("worker.recycling"))

    one.wait_event("worker.recycling", DEADLINE_S, count=recycled + 2)
    (tmp_path / "end").touch()
    wait_status(db, fax, "done")

    assert len(pids(db, fax)) == 1


def test_a_worker_that_has_stopped_growing_finishes_its_jobs(db, service, tmp_path):
    one = start(service, max_rss_mb=30, drain_timeout_s=1)
    wait_started(db, long := enqueue(db, "a.healthy", {"file": str(tmp_path / "end")}))

    for turn in (2, 3):  # the second worker is recycled only after the deadline of the first
        wait_status(db, enqueue(db, "a.fragile", {"how": "leak"}), "done")
        one.wait_event("worker.ready", DEADLINE_S, count=turn)
    (tmp_path / "end").touch()

    wait_status(db, long, "done")
    assert len(pids(db, long)) == 1


@pytest.mark.parametrize("cause", ["growth", "no room"])
def test_the_memory_limit_otherwise_keeps_its_deadline(db, service, tmp_path, cause):
    start(service, max_rss_mb=30, drain_timeout_s=1, extra_workers=None if cause == "growth" else 0)
    wait_started(db, long := enqueue(db, "a.healthy", {"file": str(tmp_path / "end")}))

    enqueue(db, "a.swell") if cause == "growth" else enqueue(db, "a.fragile", {"how": "leak"})

    wait_until(lambda: len(pids(db, long)) > 1, DEADLINE_S)
