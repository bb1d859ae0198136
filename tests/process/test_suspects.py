"""Jobs that shared a dying worker run alone next, and hold up the others no longer than they must."""

import os
import signal
from collections.abc import Callable
from pathlib import Path

import pytest

from supervisor.core.runtime import exit_codes
from tests.process.apart import DEADLINE_S, ROOM_FOR_TWO, most_at_once, pids, start, wait_started, wait_status
from tests.support.database import Database
from tests.support.jobs import enqueue, job, wait_done
from tests.support.service import Service

Start = Callable[..., Service]


@pytest.mark.parametrize("extra_workers", [None, 0])
def test_the_culprit_among_neighbours_is_found_by_running_each_alone(db, service, extra_workers, tmp_path: Path):
    """No job is charged for the shared death. Then the culprit dies alone and is charged, and the others finish."""
    neighbours = enqueue(db, "t.wait", {"file": str(tmp_path / "end"), "then_s": 1.0}, count=5)
    one = service(processes=1, concurrency=6, retry_base_s=0.02, extra_workers=extra_workers)
    wait_started(db, neighbours)
    [bad] = enqueue(db, "t.segv_read_sync", max_crashes=2, priority=1)
    one.wait_event("worker.recovered")
    (tmp_path / "end").touch()
    db.wait_for("select status from supervisor.jobs where id = %s", "dead", DEADLINE_S, [bad])
    wait_done(db, 5, DEADLINE_S)
    assert job(db, bad)["crashes"] == 2
    assert db.rows("select id from supervisor.history where attempts <> 1 or crashes <> 0") == []
    shared = one.events("worker.recovered", suspect=6)
    assert len(shared) == 1
    assert shared[0]["charged_job"] is None
    runs = db.rows(
        """select a.job_id, b.job_id from effects a join effects b on a.pid = b.pid and a.job_id <> b.job_id
            where a.note = 'start' and b.note = 'start' and a.pid <> %s
              and b.at between a.at and a.at + interval '0.9 s'""",
        [shared[0]["pid"]],
    )
    assert runs == [], "suspects ran beside others"
    assert set(db.effects("done")) == set(neighbours)
    assert one.stop() == exit_codes.OK


@pytest.mark.slow
def test_a_suspect_does_not_wait_for_a_long_job_to_end(db, service, tmp_path: Path):
    end = tmp_path / "end"
    long = enqueue(db, "t.wait", {"file": str(end)})
    one = service(processes=1, concurrency=4)
    wait_started(db, long)
    suspect = enqueue(db, "t.wait", {"file": "/"}, delay=3600)
    db.execute(
        "update supervisor.job set priority = priority + 1000, run_at = clock_timestamp() where id = %s", suspect
    )

    wait_status(db, suspect + enqueue(db, "t.effect", count=10), "done")
    end.touch()
    wait_status(db, long, "done")

    assert len(set(pids(db, long + suspect))) == len(pids(db, long + suspect)) == 2
    assert one.stop() == exit_codes.OK


@pytest.mark.slow
def test_long_suspects_run_side_by_side_and_leave_a_slot_free(db, service, tmp_path: Path):
    end = tmp_path / "end"
    long = enqueue(db, "t.wait", {"file": str(end)}, count=3)
    one = service(processes=1, concurrency=3, **ROOM_FOR_TWO)
    wait_started(db, long)
    db.execute("truncate effects")

    os.kill(one.wait_workers(1)[0], signal.SIGKILL)
    wait_started(db, long, 2)
    wait_status(db, enqueue(db, "t.effect", count=3), "done")
    end.touch()
    wait_status(db, long, "done")

    first, second, _ = pids(db, long)  # after a slow start, one of these workers also runs the third
    assert first != second
    assert most_at_once(db, long) == 2
    assert db.rows("select id from supervisor.history where attempts <> 1 or crashes <> 0") == []


@pytest.mark.slow
def test_the_cause_is_found_although_older_suspects_are_long(db, service, tmp_path: Path):
    long = enqueue(db, "t.wait", {"file": str(tmp_path / "end")}, count=3)
    service(processes=1, extra_workers=1)
    wait_started(db, long)

    wait_status(db, enqueue(db, "t.segv_read_sync", max_crashes=1), "dead")

    (tmp_path / "end").touch()
    wait_status(db, long, "done")


@pytest.mark.slow
def test_a_suspect_that_waits_is_left_alone_by_a_stop(db, service, tmp_path: Path):
    """Without extra workers, it waits for the worker to become empty."""
    end = tmp_path / "end"
    long = enqueue(db, "t.wait", {"file": str(end)})
    one = service(processes=1, concurrency=4, extra_workers=0)
    wait_started(db, long)
    [suspect] = enqueue(db, "t.effect", delay=3600)
    db.execute(
        "update supervisor.job set priority = priority + 1000, run_at = clock_timestamp() where id = %s", [suspect]
    )
    one.wait_event("suspects.no_room", DEADLINE_S)
    one.send(signal.SIGTERM)
    one.wait_event("worker.draining", DEADLINE_S)
    end.touch()
    assert one.wait_exit() == exit_codes.OK
    row = job(db, suspect)
    assert (row["status"], row["attempts"], row["suspect"]) == ("queued", 0, True)


@pytest.mark.slow
@pytest.mark.parametrize("extra_workers", [None, 0])
def test_a_flood_of_suspects_does_not_starve_the_rest(db, service, extra_workers):
    """Suspects wait in lanes of their own, and never keep a lone worker to themselves."""
    flood = enqueue(db, "t.sleep", {"seconds": 0.2}, count=40)
    db.execute("update supervisor.job set priority = priority + 1000 where id = any(%s)", [flood])
    others = enqueue(db, "t.sleep", {"seconds": 0.02}, count=200)
    one = service(processes=1, concurrency=4, prefetch=4, extra_workers=extra_workers)
    db.wait_for(
        "select count(*)::int from effects where note = 'done' and job_id >= %s",
        200,
        30,
        [min(others)],
    )
    still = db.value("select count(*)::int from supervisor.job where priority > 500")
    assert still > 0, "the others had to wait for the whole flood"
    wait_done(db, 240, 60)
    assert db.rows("select id from supervisor.history where attempts <> 1 or crashes <> 0 or priority <> 0") == []
    assert one.stop() == exit_codes.OK


@pytest.mark.slow
def test_a_suspect_that_ends_is_an_ordinary_job_again(db: Database, service: Start) -> None:
    [job_id] = enqueue(db, "t.fail", {"times": 1})
    db.execute("update supervisor.job set priority = priority + 1000 where id = %s", [job_id])
    one = service(processes=1, retry_base_s=600)
    db.wait_for("select attempts from supervisor.job where id = %s", 1, 20, [job_id])
    db.wait_for("select status from supervisor.jobs where id = %s", "queued", 20, [job_id])
    row = job(db, job_id)
    assert (row["suspect"], row["priority"]) == (False, 0)
    assert one.stop() == exit_codes.OK


def make_suspects(db, jobs):
    db.execute("update supervisor.job set priority = priority + 1000, run_at = now() where id = any(%s)", [jobs])


def lose_machine(db, one):
    """Kill all processes of a supervisor at once, and let its leases expire."""
    for process in one.processes():
        os.kill(process.pid, signal.SIGSTOP)
    one.close()
    db.execute("update supervisor.session set closed_at = now(), closed_as = 'reaped' where closed_at is null")


def test_a_lost_machine_does_not_charge_a_suspect_that_waits_for_its_extra_worker(db, service, tmp_path: Path):
    gate = tmp_path / "gate"
    one = start(service, env={"START_GATE": str(gate)})
    gate.touch()
    suspect = enqueue(db, "a.fragile", max_crashes=1, delay=3600)
    make_suspects(db, suspect)
    one.wait_event("extra_worker.started", DEADLINE_S)

    lose_machine(db, one)
    start(service)

    db.wait_for("select count(*) from supervisor.job", 0, DEADLINE_S)
    assert db.rows("select status, crashes from supervisor.jobs") == [("done", 0)]


@pytest.mark.parametrize(
    ("kind", "settings"),
    [
        ("a.fragile", {}),
        ("a.fragile", {"extra_workers": 0}),
        ("a.alone", {"isolated_workers": 3}),
        ("a.main", {"processes": 3, "env": {"MAIN_THREAD": "1"}}),
    ],
)
def test_a_second_lost_machine_makes_only_one_suspect_dead(db, service, kind, settings, tmp_path: Path):
    """Any of the three may be bringing its machines down."""
    end = tmp_path / "end"
    jobs = enqueue(db, kind, {"how": "wait", "file": str(end)}, count=3, max_crashes=1)
    one = start(service, **settings, **ROOM_FOR_TWO)
    wait_started(db, jobs)
    lose_machine(db, one)
    db.execute("truncate effects")
    one = start(service, **settings, **ROOM_FOR_TWO)
    db.wait_for("select min(at) < now() - interval '2 s' from effects", True, DEADLINE_S)  # others could start by now

    lose_machine(db, one)
    end.touch()
    start(service, **settings)

    db.wait_for("select count(*) from supervisor.job", 0, DEADLINE_S)
    assert db.statuses() == {"done": 2, "dead": 1}


@pytest.mark.slow
@pytest.mark.parametrize("max_jobs", [None, 1])
def test_short_suspects_take_turns_in_a_worker_that_was_slow_to_start(db, service, max_jobs):
    jobs = enqueue(db, "a.fragile", count=3)
    make_suspects(db, jobs)

    one = start(service, extra_workers=1, max_jobs=max_jobs, env={"START_S": "1.5"})

    wait_status(db, jobs, "done")
    assert most_at_once(db, jobs) == 1
    assert (len(set(pids(db, jobs))) == 3) == (max_jobs == 1)
    one.wait_event("worker.exited", DEADLINE_S, pid=pids(db, jobs)[-1])


@pytest.mark.parametrize("thaws", [False, True])
def test_a_job_is_not_charged_for_a_timeout_that_passed_while_another_had_frozen_the_worker(
    db, service, tmp_path, thaws
):
    end = tmp_path / "end"
    one = start(service, kill_after_s=30 if thaws else 0.2)
    wait_started(db, webhook := enqueue(db, "a.webhook", {"file": str(end)}, timeout=3, max_attempts=2, max_crashes=0))

    guilty = enqueue(db, "a.fragile", {"how": "freeze", "file": "4" if thaws else "600"}, timeout=30 if thaws else 4)
    blocked = one.wait_event("worker.blocked", DEADLINE_S, kinds=["a.fragile", "a.webhook"])
    end.touch()

    wait_status(db, webhook, "done")
    wait_status(db, guilty, "done" if thaws else "dead")
    assert (job(db, webhook[0])["attempts"], job(db, webhook[0])["crashes"]) == (1, 0)
    assert one.events("kind.quarantined", kind="a.webhook") == []
    assert "make the handler synchronous" not in blocked["remedy"]


def test_short_suspects_do_not_wait_for_the_end_of_a_long_one(db, service, tmp_path):
    make_suspects(db, long := enqueue(db, "a.healthy", {"file": str(tmp_path / "end")}))
    start(service, extra_workers=1, concurrency=2, renew_every_s=0.5, poll_every_s=0.5)
    wait_started(db, long)

    make_suspects(db, short := enqueue(db, "a.fragile", count=3, delay=3600))
    db.wait_for("select detail -> 'bottlenecks' from supervisor.parent", ["suspects"], DEADLINE_S)

    wait_status(db, short, "done")
    assert len(pids(db, long)) == most_at_once(db, short) == 1
    make_suspects(db, guilty := enqueue(db, "a.fragile", {"how": "crash"}, delay=3600))
    wait_status(db, guilty, "dead")
    (tmp_path / "end").touch()
    wait_status(db, long, "done")
    assert job(db, long[0])["crashes"] == 0


@pytest.mark.parametrize("quarantined", [["a.fragile"], ["a.healthy"], ["a.fragile", "a.healthy"]], ids="+".join)
def test_a_suspect_of_a_quarantined_kind_shares_no_worker_with_another_kind(db, service, tmp_path, quarantined):
    db.execute(
        "insert into supervisor.quarantine select unnest(%s::text[]), 'crash', 600, now() + '600 s'", [quarantined]
    )
    make_suspects(db, long := enqueue(db, "a.healthy", {"file": str(tmp_path / "end")}))
    start(service, extra_workers=1, renew_every_s=0.5, poll_every_s=0.5)
    wait_started(db, long)

    make_suspects(db, guilty := enqueue(db, "a.fragile", {"how": "crash"}, delay=3600))
    db.wait_for("select claims > 2 from supervisor.jobs where id = %s", True, DEADLINE_S, guilty)
    db.wait_for("select detail -> 'bottlenecks' from supervisor.parent", ["suspects"], DEADLINE_S)  # between two tries
    assert pids(db, guilty) == []
    (tmp_path / "end").touch()

    wait_status(db, guilty, "dead")
    wait_status(db, long, "done")
    assert len(pids(db, long)) == 1
