"""Workers that never become ready: the service tries a few, logs the reason, and gives up in the end."""

import json
from collections.abc import Callable
from pathlib import Path

import pytest

from supervisor.core.runtime import exit_codes
from tests.support import proc
from tests.support.database import Database
from tests.support.jobs import enqueue, wait_done
from tests.support.service import Service
from tests.support.sizes import FULL
from tests.support.waiting import wait_until
from tests.support.warm import PATIENCE

Start = Callable[..., Service]
# How long a start may take before it is logged, and before the worker is given up.
SLOW_S, OVERDUE_S = (15, 60) if FULL else (3, 10)
DEATHS = 12 if FULL else 8  # each is followed by a longer pause
_LIMITS = "supervisor.service.parent.workers.watchdogs.stuck_workers"
LIMITS = {PATIENCE: json.dumps({f"{_LIMITS}.LOG_S": SLOW_S, f"{_LIMITS}.START_S": OVERDUE_S})}


@pytest.mark.timeout(120)
def test_a_service_whose_workers_all_die_at_birth_ends_and_says_why(db: Database) -> None:
    """It forks only a few workers, with pauses, before it gives up."""
    longest_s = None if FULL else 1  # of a pause; None is the default
    stillborn = "tests.process.stillborn_handlers"
    with Service(db, processes=4, handlers=stillborn, restart_backoff_cap_s=longest_s) as one:
        assert one.wait_exit(90) == exit_codes.SOFTWARE
        assert len(one.events("worker.started")) <= 4 + 8
        [told] = one.events("workers.none")
        assert "exited with code 3" in told["reason"]
        pauses = [event["restart_in_s"] for event in one.events("worker.exited")]
        assert pauses[0] == 0
        assert all(pause > 0 for pause in pauses[1:])


@pytest.mark.timeout(120)
def test_a_start_without_an_exit_code_does_not_hide_the_last_known_one(db, tmp_path):
    """Settings that fill a pipe make each fork but the first end while the parent still writes to it."""
    queues = ",".join(f"q{number:099}" for number in range(900))
    env = {"STILLBORN": str(tmp_path / "ends"), "STILLBORN_AFTER_HOOK": "1"}
    handlers = "tests.process.stillborn_handlers"
    with Service(db, processes=1, handlers=handlers, queues=queues, restart_backoff_cap_s=1, env=env) as one:
        assert one.wait_exit(90) == exit_codes.SOFTWARE
        [told] = one.events("workers.none")
        assert "ended before it had read the settings" in told["reason"]
        assert "exited with code 3" in told["reason"]


@pytest.mark.timeout(120)
def test_all_slots_are_filled_as_soon_as_one_worker_lives(db: Database, service: Start, tmp_path: Path) -> None:
    """A service that has had workers keeps trying. When one starts, the others skip the rest of their pauses."""
    ends = tmp_path / "ends"
    one = service(processes=3, handlers="tests.process.stillborn_handlers", env={"STILLBORN": str(ends)})
    ends.touch()
    enqueue(db, "s.noop", count=3)
    for pid in one.wait_workers(3):
        proc.kill(pid)
    one.wait_event("worker.exited", 40, count=3 + DEATHS)
    ends.unlink()
    wait_until(lambda: len(one.workers()) == 3, 20, "all workers are back")
    wait_done(db, 3)
    assert one.stop() == exit_codes.OK


@pytest.mark.timeout(180)
def test_a_worker_whose_session_never_opens_is_replaced(db: Database, service: Start) -> None:
    """The database answers other sessions, so it is of no use to wait for this one."""
    one = service(processes=1, statement_timeout_s=2, env=LIMITS)
    [first] = one.wait_workers(1)
    db.execute("alter function supervisor.open_session(bigint, bigint, text, float8) rename to open_elsewhere")
    proc.kill(first)
    slow = one.wait_event("worker.slow_start", 40)
    assert "session" in slow["reason"]
    over = one.wait_event("worker.overdue", 90)
    assert (over["pid"], over["limit_s"]) == (slow["pid"], OVERDUE_S)
    db.execute("alter function supervisor.open_elsewhere rename to open_session")
    wait_until(lambda: one.worker_pids() not in ([], [first]), 20, "another one works")
    assert one.stop() == exit_codes.OK


@pytest.mark.timeout(120)
def test_handlers_that_hang_at_import_are_reported(db: Database) -> None:
    """Nothing can be forked meanwhile; a stop is heard all the same."""
    env = {"STILLBORN": "import", **LIMITS}
    with Service(db, processes=2, handlers="tests.process.stillborn_handlers", env=env) as one:
        slow = one.wait_event("fork_server.slow", 60)
        assert "SUPERVISOR_HANDLERS" in slow["reason"]
        assert one.stop() == exit_codes.OK
