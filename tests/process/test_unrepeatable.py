"""A shutdown waits for a job that cannot be repeated, whatever the drain timeout."""

import signal
import threading

import pytest

from supervisor import supervisor_service
from supervisor.core.runtime import exit_codes, stop_budget
from tests.process.apart import DEADLINE_S, pids, start, wait_started, wait_status
from tests.support.jobs import enqueue, job

HANDLERS = "tests.process.unrepeatable_handlers"


def pass_time(db, seconds):
    """The time is part of the test: a deadline that must not apply passes meanwhile."""
    db.execute("select pg_sleep(%s)", [seconds])


@pytest.mark.parametrize("kind", ["u.sync", "u.async", "u.blocking", "u.isolated"])
def test_the_job_finishes_and_the_stop_is_clean(db, service, tmp_path, kind):
    one = start(service, handlers=HANDLERS, drain_timeout_s=0)
    wait_started(db, once := enqueue(db, kind, {"file": str(tmp_path / "end")}, max_attempts=1))
    one.send(signal.SIGTERM)
    assert one.wait_event("drain.waiting", DEADLINE_S)["job_ids"] == once
    one.send(signal.SIGTERM)
    pass_time(db, stop_budget.SETTLE_S + 1 if kind == "u.sync" else stop_budget.KILL_AFTER_DRAIN_S + 0.5)
    (tmp_path / "end").touch()
    assert one.wait_exit() == exit_codes.OK
    assert (job(db, once[0])["status"], len(pids(db, once))) == ("done", 1)


def test_its_neighbour_is_queued_again_meanwhile_and_a_second_sigint_ends_the_wait(db, service, tmp_path):
    one = start(service, handlers=HANDLERS, drain_timeout_s=0)
    never = {"file": str(tmp_path / "end")}
    once, neighbour = (enqueue(db, "u.async", never, max_attempts=attempts, max_crashes=0) for attempts in (1, 2))
    wait_started(db, once + neighbour)
    one.send(signal.SIGTERM)
    wait_status(db, neighbour, "queued")
    assert job(db, once[0])["status"] == "running"
    assert one.hurry() == exit_codes.CUT
    assert job(db, once[0])["status"] == "dead"


def test_its_timeout_still_applies(db, service, tmp_path):
    one = start(service, handlers=HANDLERS, drain_timeout_s=0, kill_after_s=0.1)
    wait_started(db, once := enqueue(db, "u.sync", {"file": str(tmp_path / "end")}, max_attempts=1, timeout=3))
    one.stop()
    assert job(db, once[0])["status"] == "dead"


def test_an_application_waits_for_it(db, tmp_path, monkeypatch):
    monkeypatch.setenv("EFFECTS_DATABASE_URL", db.conninfo)
    monkeypatch.setattr(stop_budget, "needed_s", lambda _: 3.0)  # when the application would kill a silent service
    release = threading.Timer(6, (tmp_path / "end").touch)
    with supervisor_service(database_url=db.conninfo, handlers=HANDLERS, drain_timeout_s=0):
        wait_started(db, once := enqueue(db, "u.async", {"file": str(tmp_path / "end")}, max_attempts=1))
        release.start()
    release.join()
    assert job(db, once[0])["status"] == "done"
