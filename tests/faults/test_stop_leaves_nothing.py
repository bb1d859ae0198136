"""After a stop nothing is left `running`, whatever became of the last claims; else the exit code says so."""

import signal
from collections.abc import Callable, Iterator

import pytest

from supervisor.core.client.enqueueing import enqueue_many
from supervisor.core.db.statements import statement
from supervisor.core.model.new_job import NewJob
from supervisor.core.runtime import exit_codes
from tests.support import proc
from tests.support.database import Database
from tests.support.proxy import Proxy
from tests.support.service import Service
from tests.support.waiting import wait_until

Start = Callable[..., Service]

UNTOUCHED = [("queued", 0, 0)]


def states(db: Database) -> list[tuple[object, ...]]:
    return db.rows("select distinct status, attempts, crashes from supervisor.jobs")


@pytest.fixture
def nobody_sweeps(db: Database) -> Iterator[None]:
    """Another supervisor has the sweeping lock, and does nothing with it. It has found the lane before."""
    db.execute("insert into supervisor.lane (queue, priority) values ('default', 0)")
    conn = db.connect(autocommit=False)
    wait_until(lambda: conn.execute(statement("try_tend", "supervisor"), {"idle_ms": 0}).fetchone() == (True,), 10)
    yield
    conn.rollback()


def test_jobs_of_a_claim_whose_answer_was_lost(db: Database, service: Start, proxy: Proxy, nobody_sweeps: None) -> None:
    """The worker never learns of these 13 jobs. None of them may be `running` after exit code 0."""
    one = service(processes=1, concurrency=13, env={"SUPERVISOR_DATABASE_URL": proxy.conninfo})
    proxy.lose_next("work")
    enqueue_many(db.connect(), [NewJob("t.effect")] * 13)
    wait_until(lambda: proxy.lost["work"], what="the answer is lost")
    assert one.stop() == exit_codes.OK
    assert db.value("select count(*)::int from supervisor.jobs where status = 'running'") == 0
    assert db.value("select count(*)::int from supervisor.jobs where crashes > 0 or attempts > 1") == 0


def test_jobs_of_a_claim_that_was_under_way_when_its_worker_was_killed(
    db: Database, service: Start, nobody_sweeps: None
) -> None:
    """The server ends the claim after its worker, and after the session of it was closed."""
    db.execute(
        "create function slow() returns trigger language plpgsql as"
        " $$ begin perform pg_sleep(0.3); return new; end $$;"
        "create trigger slow before update on supervisor.job for each row"
        " when (old.lease is null and new.lease is not null) execute function slow()"
    )
    one = service(processes=1, concurrency=4)
    [pid] = one.wait_workers(1)
    enqueue_many(db.connect(), [NewJob("t.effect")] * 4)
    claiming = "select count(*)::int from pg_stat_activity where wait_event = 'PgSleep'"
    db.wait_for(claiming, 1)
    one.send(signal.SIGTERM)
    proc.kill(pid)
    assert one.wait_exit() == exit_codes.OK
    assert db.value(claiming) == 0
    assert states(db) == UNTOUCHED


def test_a_failure_to_release_jobs_shows_in_the_exit_code(db: Database, service: Start, proxy: Proxy) -> None:
    """The log explains what happens to the jobs."""
    one = service(processes=1, concurrency=4, drain_timeout_s=1, env={"SUPERVISOR_DATABASE_URL": proxy.conninfo})
    proxy.lose_next("work")
    enqueue_many(db.connect(), [NewJob("t.effect")] * 4)
    wait_until(lambda: proxy.lost["work"], what="the answer is lost")
    proxy.freeze()
    assert one.stop() == exit_codes.CUT
    assert "SUPERVISOR_LEASE_S" in one.wait_event("stop.jobs_left")["remedy"]


def test_the_last_statements_are_sent_again_if_their_connection_breaks(db, service, proxy, nobody_sweeps):
    """After a failover, a connection that has been idle fails at its next use, although the database is back."""
    one = service(processes=1, concurrency=4, env={"SUPERVISOR_DATABASE_URL": proxy.conninfo})
    proxy.lose_next("work")
    enqueue_many(db.connect(), [NewJob("t.effect")] * 4)
    wait_until(lambda: proxy.lost["work"], what="the answer is lost")
    last = {"sweep": "sweep_ended(", "row": 'delete from "supervisor".parent'}
    proxy.lose(lambda sql: next((name for name, text in last.items() if text in sql and not proxy.lost[name]), None))

    assert one.stop() == exit_codes.OK

    assert (proxy.lost["sweep"], proxy.lost["row"]) == (1, 1)
    assert one.events("stop.jobs_left") == one.events("parent.row_left") == []
    assert db.value("select count(*)::int from supervisor.jobs where status = 'running'") == 0


def test_an_interrupted_job_whose_end_cannot_be_stored_is_counted_once(db, service, proxy):
    one = service(processes=1, drain_timeout_s=0.2, env={"SUPERVISOR_DATABASE_URL": proxy.conninfo})
    enqueue_many(db.connect(), [NewJob("t.sleep", {"seconds": 60})] * 2)
    db.wait_for("select count(*)::int from effects where note = 'start'", 2)
    proxy.freeze()
    one.send(signal.SIGTERM)

    drained = one.wait_event("worker.drained")

    assert (one.wait_event("drain.unstored")["results"], drained["interrupted"], drained["finished"]) == (2, 2, 0)
    proxy.thaw()
    assert one.wait_exit() == exit_codes.CUT
