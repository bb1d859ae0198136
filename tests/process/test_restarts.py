"""Workers that are replaced on purpose: past a limit, past a job's deadline, or not at all."""

import time
from collections.abc import Callable
from pathlib import Path

import pytest

from supervisor.core.runtime import exit_codes
from tests.support.database import Database
from tests.support.jobs import enqueue, job, wait_done
from tests.support.service import Service
from tests.support.sizes import FULL

Start = Callable[..., Service]
CRASHES = 12 if FULL else 9  # without the cap, the last two pauses of the crash loop would be above it


def test_recycling_costs_no_job_and_happens_one_worker_at_a_time(db: Database, service: Start) -> None:
    """After `max_jobs` a worker drains and is replaced; what it held unstarted is untouched."""
    count, seconds, max_jobs = (400, 0.1, 60) if FULL else (100, 0.3, 15)
    one = service(processes=3, max_jobs=max_jobs, concurrency=5)
    ids: list[int] = []
    while len(one.events("worker.recycling")) < 4 and len(ids) < 1200:
        ids += enqueue(db, "t.sleep", {"seconds": seconds}, count=2 * count) + enqueue(db, "t.effect_sync", count=count)
        wait_done(db, len(ids), 60)
    assert db.effects("done") == dict.fromkeys(ids, 1)
    assert db.rows("select id from supervisor.history where attempts <> 1 or crashes <> 0") == []
    assert one.stop() == exit_codes.OK
    assert len(one.events("worker.recycling", reason="max_jobs")) >= 4
    assert {event["code"] for event in one.events("worker.exited")} == {exit_codes.OK}
    under_way = 0
    for event in one.log:
        under_way += event["event"] == "worker.recycling"
        under_way -= event["event"] == "worker.exited"
        assert under_way <= 1, "two workers were recycled at once"


@pytest.mark.parametrize("kind", ["t.gil", "t.block"])
def test_a_job_that_ignores_its_timeout_is_killed_and_charged_alone(
    kind: str, db: Database, service: Start, tmp_path: Path
) -> None:
    """`kill_after` its timeout its worker is killed: a failed attempt for it, nothing for its neighbours."""
    [bad] = enqueue(db, kind, {"seconds": 60}, timeout=0.5, max_attempts=1, priority=1)
    end = tmp_path / "end"
    beside = enqueue(db, "t.wait", {"file": str(end)}, count=2)
    one = service(processes=1, concurrency=3)
    db.wait_for("select status from supervisor.jobs where id = %s", "dead", 25, [bad])
    dead = job(db, bad)
    assert (dead["attempts"], dead["crashes"], dead["reason"]) == (1, 0, "attempts")
    assert "timeout" in dead["last_error"]
    assert one.wait_event("job.killed")["job_id"] == bad
    end.touch()
    wait_done(db, 2, 25)
    assert db.rows("select id, attempts, crashes from supervisor.history order by id") == [(x, 1, 0) for x in beside]
    assert one.stop() == exit_codes.OK


def test_a_crash_loop_backs_off_and_the_service_stays(db: Database, service: Start) -> None:
    """Beyond the budget each restart waits longer, up to the cap; other jobs are done in between."""
    bad = enqueue(db, "t.exit", max_crashes=1, count=CRASHES)
    one = service(processes=1, concurrency=1, restart_budget=3, restart_backoff_s=0.05, restart_backoff_cap_s=0.4)
    db.wait_for("select count(*)::int from supervisor.dead_letter", CRASHES, 30)
    delays = [event["restart_in_s"] for event in one.events("worker.exited")][:CRASHES]
    assert delays[:3] == [0, 0, 0]
    assert all(delay > 0 for delay in delays[3:])
    assert max(delays) <= 0.4 * 1.25 + 0.01
    enqueue(db, "t.effect", count=5)
    wait_done(db, 5)
    assert {row[0] for row in db.rows("select id from supervisor.dead_letter where crashes = 1")} == set(bad)
    assert one.stop() == exit_codes.OK


@pytest.mark.parametrize("module", ["no_such_module", "tests.support.handlers,json.no_such"])
def test_handlers_that_do_not_import_stop_the_service_with_the_traceback(module: str, db: Database) -> None:
    """They will not import the next time either: an exit code of its own, once, not a loop of restarts."""
    began = time.monotonic()
    with Service(db, processes=4, handlers=module) as one:
        assert one.wait_exit(20) == exit_codes.CONFIG
        assert time.monotonic() - began < 15
        [failed] = one.events("handlers.failed")
        assert one.wait_event("supervisor.stopped")["reason"] == failed["reason"]
        assert "ModuleNotFoundError" in failed["traceback"]
        assert one.events("supervisor.ready") == []


@pytest.mark.parametrize("max_jobs", [1, 7])
def test_a_worker_runs_exactly_max_jobs_and_its_last_job_is_not_cut_short(db, service, max_jobs):
    ids = enqueue(db, "t.effect", count=2 * max_jobs) + enqueue(db, "t.effect_sync", count=max_jobs - 1)
    ids += enqueue(db, "t.sleep", {"seconds": 1.5})
    service(processes=1, max_jobs=max_jobs, drain_timeout_s=0.1)
    wait_done(db, len(ids), 60)
    assert db.rows("select count(distinct job_id) from effects group by pid") == [(max_jobs,)] * 3
    assert db.rows("select errors from supervisor.history where errors is not null") == []


def test_a_long_last_job_does_not_keep_a_worker_at_its_limit_from_new_jobs(db, service):
    enqueue(db, "t.effect", count=2)
    enqueue(db, "t.sleep", {"seconds": 600})
    one = service(processes=1, max_jobs=3, drain_timeout_s=0.1)
    wait_done(db, 2, 60)
    enqueue(db, "t.effect")
    wait_done(db, 3, 60)
    assert one.events("worker.recycling", reason="max_jobs")
