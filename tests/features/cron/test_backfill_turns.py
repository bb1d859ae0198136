"""The runs of a backfill with a unique key go one after another, and cost no regular run."""

from datetime import UTC, datetime, timedelta
from itertools import pairwise

import pytest

from supervisor import Cancel, Job, Snooze, cancel_jobs, delete_jobs, enqueue, handler, retry_jobs
from supervisor.schedules import add_schedule, backfill_schedule
from supervisor.testing import drain
from tests.support.backfills import fire
from tests.testing.conftest import kinds  # noqa: F401

OPTIONS = [
    {},
    {"unique_for": timedelta(hours=12)},
    {"unique_states": ["queued"]},
    {"ordering_key": "o"},
    {"concurrency_key": "c", "concurrency_limit": 5},
    {"fair_key": "f"},
]


class Shop:
    """A daily schedule whose runs record their day of the month, and then call what `during` has for that day."""

    def __init__(self, db):
        self.conn, self.days, self.during = db.connect(), [], {}

        @handler("bill")
        def bill(job: Job, customer: int) -> None:
            self.days.append(day := int(job.headers.get("tick", "0" * 10)[8:10]))
            assert db.value("select count(*) from supervisor.job where run_at <= now()") == 1, "another run is due"
            self.during.pop(day, lambda: None)()

    def add(self, **options):
        add_schedule(self.conn, "s", "bill", {"customer": 7}, cron="@daily", unique_key="bill:{customer}", **options)

    def backfill(self, first, last):
        return [run.job for run in backfill_schedule(self.conn, "s", f"2026-02-{first:02}", f"2026-02-{last:02}").runs]

    def work(self):
        return [ran.status for ran in drain(self.conn)]


@pytest.fixture
def shop(db):
    return Shop(db)


def give_up():
    raise Cancel("no")


@pytest.mark.parametrize("options", OPTIONS, ids=str)
def test_runs_follow_the_unfinished_run_in_order_of_time_even_after_a_failure(db, shop, options):
    shop.add(**options)
    fire(db, "s", "2026-02-20Z")
    shop.backfill(4, 5)
    shop.backfill(1, 3)
    shop.during[2] = give_up
    assert shop.work() == ["done", "done", "dead", "done", "done", "done"]
    assert shop.days == [20, 1, 2, 3, 4, 5]
    assert db.value("select count(*) from supervisor.backfill_turn") == 0


@pytest.mark.parametrize("options", OPTIONS, ids=str)
def test_a_regular_run_goes_next_and_only_that_run_makes_the_following_one_skip(db, shop, options):
    shop.add(**options)
    shop.backfill(1, 3)
    held = []
    shop.during[1] = lambda: held.extend(fire(db, "s", f"2026-02-{day}Z")[1] for day in (20, 21))
    assert shop.work() == ["done"] * 4
    assert (shop.days, held) == ([1, 20, 2, 3], [0, 1])


def test_a_regular_run_does_not_replace_a_run_that_snoozes(db, shop):
    def fire_and_snooze():
        fire(db, "s", "2026-02-20Z")
        raise Snooze(60)

    shop.add()
    [run] = shop.backfill(1, 1)
    shop.during[1] = fire_and_snooze
    shop.work()
    db.rows("select supervisor.reschedule_job(%s, now())", [[run]])
    shop.work()
    assert shop.days == [1, 1, 20]


def test_a_finished_run_that_keeps_the_key_delays_no_backfill_and_still_keeps_it(db, shop):
    shop.add(unique_for=timedelta(hours=12))
    fire(db, "s", datetime.now(UTC).replace(microsecond=0))
    shop.work()
    shop.backfill(1, 2)
    assert shop.work() == ["done", "done"]
    assert not enqueue(shop.conn, "bill", {"customer": 7}, unique_key="bill:7").created


def test_the_order_survives_cancelling_retrying_and_deleting_runs(db, shop):
    shop.add()
    ids = shop.backfill(1, 7)
    shop.during[1] = lambda: cancel_jobs(shop.conn, [ids[2], ids[3], ids[5]])
    shop.during[2] = lambda: (retry_jobs(shop.conn, [ids[3], ids[2]]), delete_jobs(shop.conn, ids[5]))
    assert shop.work() == ["done"] * 6
    assert shop.days == [1, 2, 3, 4, 5, 7]
    assert db.value("select count(*) from supervisor.backfill_turn") == 0


def test_a_deadline_counts_from_the_turn_of_a_run(db, shop):
    shop.add(finish_within=3600)
    first, _ = shop.backfill(1, 2)
    seen = []
    shop.during[1] = lambda: seen.extend(db.rows("select id from supervisor.job where finish_by is not null"))
    assert (shop.work(), seen) == (["done", "done"], [(first,)])


def test_supervisors_run_a_backfill_between_regular_runs_without_overlap(db, service):
    conn = db.connect()
    add_schedule(conn, "s", "t.sleep", {"seconds": 0.15}, every=1, unique_key="s")
    service(processes=2)
    ids = [run.job for run in backfill_schedule(conn, "s", "2026-02-01T00:00:00", "2026-02-01T00:00:19").runs]
    db.wait_for(f"select count(*) from supervisor.history where id between {ids[0]} and {ids[-1]}", 20, 60)
    runs = db.rows("select id, started_at, finished_at from supervisor.history order by started_at")
    assert [job_id for job_id, *_ in runs if job_id in ids] == ids
    assert all(earlier[2] <= later[1] for earlier, later in pairwise(runs))
    assert any(job_id not in ids for job_id, *_ in runs[1:-1])
