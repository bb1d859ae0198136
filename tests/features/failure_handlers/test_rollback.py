"""Waiting sagas survive an incompatible deploy: after the rollback, one command finishes them without a refund."""

import pytest

from supervisor import NewJob, enqueue_many, signal
from tests.features.failure_handlers.trips import COUNT, HANDLERS
from tests.support.cli import cli  # noqa: F401

# ruff: noqa: F811 - the fixture

TRIPS = 200


@pytest.mark.timeout(300)
def test_one_retry_after_the_rollback_finishes_every_saga(db, service, cli):
    conn = db.connect()
    db.execute("create table effect (trip integer, what text)")
    enqueue_many(conn, [NewJob("trip", {"trip": one}) for one in range(TRIPS)])
    running = service(handlers=HANDLERS, processes=1)
    db.wait_for(COUNT + "waits_for = 'signal'", TRIPS, 60)
    running.stop()

    running = service(handlers=HANDLERS, processes=1, env={"TEST_NEW_STEP": "1"})
    signal(conn, "approval")
    db.wait_for(COUNT + "status = 'dead'", TRIPS, 60)
    running.stop()

    service(handlers=HANDLERS, processes=1)
    assert cli("jobs", "retry", "--kind", "trip", "--yes").code == 0
    db.wait_for(COUNT + "status = 'done'", TRIPS, 60)
    effects = db.rows("select what, count(*), count(distinct trip) from effect group by what order by what")
    assert effects == [("charge", TRIPS, TRIPS), ("confirm", TRIPS, TRIPS)]
    assert db.value("select count(*) from supervisor.jobs where kind <> 'trip'") == 0
