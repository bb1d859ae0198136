"""The first job of a priority or a queue waits for no maintenance tick, even if no notification announces it."""

import pytest

from tests.support.jobs import enqueue, keep_sweeps_out

DEADLINE_S = 60
DONE = "select count(*)::int from supervisor.history where kind = 't.noop'"


@pytest.mark.parametrize("wake", [False, pytest.param(True, marks=pytest.mark.slow)], ids=["polling", "all-busy"])
def test_the_first_job_of_a_lane_overtakes_a_backlog(db, service, wake):
    backlog = enqueue(db, "t.sleep", {"seconds": 0.05}, count=5000)
    keep_sweeps_out(db)
    service(processes=1, concurrency=2, wake=wake, renew_every_s=0.5, poll_every_s=600, poll_without_listen_s=600)
    db.wait_for("select count(*) > 0 from supervisor.history", True, DEADLINE_S)
    db.wait_for("select count(*)::int from supervisor.waiting", 0, DEADLINE_S)

    enqueue(db, "t.noop", priority=-1)
    enqueue(db, "t.noop", priority=-2, delay=0.2)
    enqueue(db, "t.noop", queue="new")
    db.execute("insert into supervisor.job (kind, priority) values ('t.noop', -3)")

    db.wait_for(DONE, 4, DEADLINE_S)
    assert db.value("select claims from supervisor.job where id = %s", [backlog[-1]]) == 0


def test_a_new_lane_is_found_while_long_jobs_keep_every_worker_from_claiming(db, service, tmp_path):
    enqueue(db, "t.wait", {"file": str(tmp_path / "end")})
    keep_sweeps_out(db)
    service(processes=1, concurrency=1, prefetch=0, wake=False, poll_without_listen_s=0.2)
    db.wait_for("select count(*)::int from effects where note = 'start'", 1, DEADLINE_S)

    enqueue(db, "t.noop", priority=-1)

    db.wait_for("select count(*)::int from supervisor.lane where priority = -1", 1, DEADLINE_S)
    (tmp_path / "end").touch()
    db.wait_for(DONE, 1, DEADLINE_S)
