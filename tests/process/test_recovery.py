"""What happens to each job of a dead worker, and to running jobs while the database is away (docs/how-it-works.md).

The leases are long here, so no job is recovered because its lease has expired.
"""

import pytest

from tests.support.jobs import enqueue, enqueue_all, job, wait_done
from tests.support.proxy import Proxy, function_called

STARTED = "select count(*) from effects where note = 'start'"
SETTINGS = {"processes": 1, "lease_s": 600, "retry_base_s": 0.01}
ENDS = "select status, attempts, crashes from supervisor.jobs order by id"


@pytest.fixture
def proxy(db):
    with Proxy(db.conninfo) as made:
        yield made


def test_each_job_of_a_dead_worker_gets_what_the_scoreboard_says_although_the_database_was_down(
    db, service, proxy, tmp_path
):
    """One handler has returned, and the other job is the only one that still runs. It has a single attempt."""
    [returned] = enqueue(db, "t.wait", {"file": str(tmp_path / "return")})
    [running] = enqueue(db, "t.wait_and_crash", {"file": str(tmp_path / "crash")}, max_attempts=1)
    one = service(**SETTINGS, database_url=proxy.conninfo)
    db.wait_for(STARTED, 2)
    proxy.disconnect()
    (tmp_path / "return").touch()
    db.wait_for("select count(*) from effects where note = 'done'", 1)
    (tmp_path / "crash").touch()
    one.wait_event("recovery.delayed")
    one.wait_event("worker.started", count=2)
    proxy.reconnect()
    wait_done(db, 2)
    assert db.rows(ENDS) == [("done", 1, 0), ("done", 1, 1)]
    assert db.effects("start") == {returned: 1, running: 2}
    assert db.rows("select closed_as from supervisor.session order by opened_at")[0] == ("ended",)


def test_the_jobs_of_a_worker_that_dies_while_it_moves_to_a_new_session_are_recovered(db, service, proxy, tmp_path):
    """The replies to a claim and to each move are lost, so only the database knows that the job has moved."""
    enqueue(db, "t.wait_and_crash", {"file": str(tmp_path / "crash")})
    service(**SETTINGS, database_url=proxy.conninfo)
    db.wait_for(STARTED, 1)
    old = db.value("select lease from supervisor.job")
    proxy.lose(lambda sql: "lost" if function_called(sql) in ("work", "claim_one", "move_session") else None)
    enqueue(db, "t.noop")
    db.wait_for("select lease <> %s from supervisor.job where kind <> 't.noop'", True, params=[old])
    (tmp_path / "crash").touch()
    db.wait_for("select crashes from supervisor.jobs where kind <> 't.noop'", 1)


def test_a_job_that_always_crashes_is_dead_after_three_crashes_and_the_jobs_behind_it_are_not_charged(db, service):
    culprit, *waiting = enqueue_all(db, [{"kind": "t.exit", "max_attempts": 1}, *[{"kind": "t.effect"}] * 5])
    service(**SETTINGS, concurrency=1, prefetch=10, restart_backoff_s=0.1)
    db.wait_for("select count(*) from supervisor.job", 0, 60)
    assert db.rows(ENDS) == [("dead", 0, 3), *[("done", 1, 0)] * 5]
    assert db.effects() == {culprit: 3, **dict.fromkeys(waiting, 1)}
    assert job(db, culprit)["reason"] == "crashes"


def test_a_handler_runs_on_during_a_short_outage_and_its_outcome_is_stored_afterwards(db, service, proxy, tmp_path):
    """The job that is enqueued meanwhile sends its notification to nobody, and the next poll is far away."""
    [running] = enqueue(db, "t.wait", {"file": str(tmp_path / "end")})
    one = service(**SETTINGS, database_url=proxy.conninfo, poll_every_s=600, poll_without_listen_s=600, concurrency=2)
    workers = one.worker_pids()
    db.wait_for(STARTED, 1)
    proxy.disconnect()
    (tmp_path / "end").touch()
    db.wait_for("select count(*) from effects where note = 'done'", 1)
    [unheard] = enqueue(db, "t.effect", queue="new")
    proxy.reconnect()
    wait_done(db, 2)
    assert db.rows(ENDS) == [("done", 1, 0)] * 2
    assert db.effects() == {running: 2, unheard: 1}
    assert one.worker_pids() == workers
