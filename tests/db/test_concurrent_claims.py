"""Workers that empty a backlog together do not read what the others have claimed, and pass no job that waits."""

import pytest

from supervisor.core.model.claims import Lane, Mark
from supervisor.service.worker.claiming import claim_order
from supervisor.service.worker.claiming.claim_order import LaneMarks
from tests.support.database import Database
from tests.support.queue import Holder

LANE = Lane("default", 0)
READ = "select pg_stat_get_xact_tuples_returned('supervisor.job_lane'::regclass)"


@pytest.fixture(autouse=True)
def _no_restarts(monkeypatch):
    monkeypatch.setattr(claim_order, "_RESTART_EVERY_S", 3600.0)


class Worker:
    """Claims by a worker's own marks."""

    def __init__(self, db, foreign=()):
        self.holder = Holder(db)
        self.marks = LaneMarks({"*": 1})
        self.marks.publish([(LANE, Mark())])
        self.marks.set_foreign_kinds(foreign)

    def claim(self, limit):
        lanes, at, lookback_s = self.marks.plan()
        found = self.holder.claim(
            limit,
            lanes=lanes,
            marks=dict(zip(lanes, at, strict=True)),
            backlog=self.marks.backlog(lanes),
            foreign=self.marks.foreign,
        )
        self.marks.update_from_reply(lanes, found.answer(lanes), lookback_s)
        return found.ids


def add(db, count, *, age="1 hour", kind="k"):
    db.execute("alter table supervisor.job alter id set increment by 1000")  # so that no front counts as near
    rows = db.rows(
        "insert into supervisor.job (kind, run_at)"
        " select %s, now() - %s::interval from generate_series(1, %s) returning id",
        [kind, age, count],
    )
    return [job for (job,) in rows]


@pytest.mark.pg("15", "18")
@pytest.mark.parametrize("committed", [True, False])
def test_a_claim_does_not_read_jobs_that_other_workers_have_claimed(db: Database, committed: bool) -> None:
    jobs = add(db, 2_000)
    one, others = Worker(db), Worker(db)
    others.holder.conn.autocommit = committed
    assert one.claim(10) + others.claim(1_500) == jobs[:1_510]
    conn = one.holder.conn
    with conn.transaction():
        [before] = conn.execute(READ).fetchone()
        assert one.claim(10) == jobs[1_510:1_520]
        [after] = conn.execute(READ).fetchone()
    assert 10 <= after - before < 20


def test_a_worker_stays_with_jobs_that_appeared_behind_the_front(db: Database) -> None:
    jobs = add(db, 100)
    behind, ahead = Worker(db), Worker(db)
    assert behind.claim(10) + ahead.claim(10) == jobs[:20]
    late = add(db, 30, age="2 hours")
    behind.marks.set_back(LANE, Mark().at)
    for turn in range(0, 30, 10):
        assert behind.claim(10) == late[turn : turn + 10]
        assert ahead.claim(10) == jobs[20 + turn : 30 + turn]
    assert behind.claim(10) == jobs[50:60]


def test_released_jobs_between_running_ones_are_not_passed(db: Database) -> None:
    jobs = add(db, 100)
    behind, ahead = Worker(db), Worker(db)
    ahead.claim(40)
    released = jobs[:40:2]
    db.execute("update supervisor.job set lease = null where id = any (%s)", [released])
    assert behind.claim(10) == released[:10]
    ahead.claim(10)
    assert behind.claim(10) == released[10:]


def test_a_job_requeued_further_back_makes_no_worker_skip_jobs(db: Database) -> None:
    jobs = add(db, 100)
    one, other = Worker(db), Worker(db)
    assert one.claim(10) + other.claim(10) == jobs[:20]
    db.execute("update supervisor.job set lease = null, run_at = now() - interval '1 min' where id = %s", [jobs[19]])
    assert one.claim(10) == jobs[20:30]


def test_jobs_that_another_service_has_left_are_not_passed(db: Database) -> None:
    shared, own, later = add(db, 15), add(db, 10, kind="own"), add(db, 50)
    one, other = Worker(db), Worker(db, foreign=("own",))
    assert one.claim(10) + other.claim(10) == shared + later[:5]
    assert one.claim(10) == own


def test_a_job_that_takes_its_turn_just_behind_the_front_is_not_passed(db: Database) -> None:
    jobs = add(db, 100)
    db.execute("update supervisor.job set fair_key = 'big'")
    one, other = Worker(db), Worker(db)
    assert one.claim(10) + other.claim(10) == jobs[:20]
    db.execute("update supervisor.job set lease = null, fair_key = 'small' where id = %s", [jobs[15]])
    assert one.claim(1) == [jobs[15]]
