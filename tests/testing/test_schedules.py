"""`drain(schedules=...)` runs what schedules would enqueue, in order of time with all other jobs."""

from datetime import UTC, datetime, timedelta

import pytest

from supervisor import Cron, Job, SyncJob, handler, workflow
from supervisor.core.db.schema.test_databases import delete_all_jobs
from supervisor.core.model.handler import _registry
from supervisor.errors import InvalidJob
from supervisor.schedules import add_schedule, next_ticks, pause_schedule, remove_schedule, set_schedule
from supervisor.testing import drain
from tests.db.shared import shares_db
from tests.support.schedules import declare

pytestmark = shares_db

DAY, HOUR = timedelta(days=1), timedelta(hours=1)


@pytest.fixture
def conn(db):
    return db.connect(autocommit=False)


@pytest.fixture
def seen():
    return []


def recorder(seen, kind, **options):
    @handler(kind, **options)
    def record(job: Job, what: str = "") -> None:
        seen.append(what or datetime.fromisoformat(job.headers["tick"]))

    return record


def daily():
    """An expression whose first time is 11 to 12 hours away, and its next times."""
    cron = f"0 {(datetime.now(UTC) + 12 * HOUR).hour} * * *"
    return cron, next_ticks(cron, count=4)


def test_runs_delayed_jobs_and_waits_take_place_in_order_of_time(conn, seen):
    cron, ticks = daily()
    bill, note = recorder(seen, "s.bill", cron=cron), recorder(seen, "s.note")

    def end_trial() -> None:
        seen.append("24h")
        note.at(in_=DAY, ordering_key="o").enqueue(conn, "48h")

    @workflow("s.trial")
    def trial(job: SyncJob) -> None:
        job.sleep("trial", DAY)
        job.step("end", end_trial)

    trial.enqueue(conn)
    for hours in (100, 70, 30, 1):
        note.at(in_=hours * HOUR, ordering_key="c" if hours == 30 else None).enqueue(conn, f"{hours}h")
    assert [ran.error for ran in drain(conn, ahead=3 * DAY, schedules=[bill]) if ran.error] == []
    assert seen == ["1h", ticks[0], "24h", "30h", ticks[1], "48h", ticks[2], "70h"]


def test_schedules_fire_only_on_request_and_each_time_once(conn, seen):
    cron, ticks = daily()
    recorder(seen, "s.bill", cron=cron)
    assert drain(conn, ahead=DAY) == drain(conn, schedules="s.bill") == []
    for days in (1, 1, 3):
        drain(conn, ahead=days * DAY, schedules="s.bill")
    assert seen == ticks[:3]


def test_a_time_fires_again_after_the_cleanup_between_tests(db, seen):
    cron, ticks = daily()
    recorder(seen, "s.bill", cron=cron)
    for _ in range(2):
        drain(db.connect(), ahead=DAY, schedules="s.bill")
        delete_all_jobs(db.conninfo, "supervisor")
    assert seen == [ticks[0]] * 2


def test_a_schedule_that_a_job_adds_and_removes_fires_in_between_with_the_options_of_its_handler(conn, seen):
    cron, ticks = daily()
    bill = recorder(seen, "s.bill", queue="billing", unique_key="bill:{what}", unique_for=DAY)

    @handler("s.switch")
    def switch(on: bool) -> None:
        add_schedule(conn, "customer", bill, cron=cron) if on else remove_schedule(conn, "customer")

    switch.at(in_=DAY).enqueue(conn, True)
    switch.at(in_=3 * DAY).enqueue(conn, False)
    drain(conn, ahead=5 * DAY, schedules=["customer"])
    assert seen == ticks[1:3]
    runs = conn.execute("select distinct queue, unique_key from supervisor.history where kind = 's.bill'").fetchall()
    assert runs == [("billing", "bill:")]


def test_pauses_overrides_and_queues_apply(db, conn, seen):
    cron, ticks = daily()
    bill = recorder(seen, "s.bill", cron=[Cron(cron, name="paused"), Cron("@hourly", name="set")])
    recorder(seen, "s.other", cron=cron, queue="other")
    declare(db, *bill.entries, kinds=("s.bill",))
    pause_schedule(conn, "s.bill:paused")
    set_schedule(conn, "s.bill:set", cron=cron)
    drain(conn, ahead=DAY, queue="default", schedules=["s.bill", "s.other"])
    assert (seen, conn.execute("select from supervisor.job").fetchall()) == (ticks[:1], [])


def test_jitter_delays_a_run_and_not_its_tick(conn, seen):
    cron, ticks = daily()
    recorder(seen, "s.bill", cron=Cron(cron, jitter=HOUR))
    recorder(seen, "s.note").at(run_at=ticks[0] + timedelta(seconds=1)).enqueue(conn, "a second later")
    drain(conn, ahead=DAY, schedules="s.bill")
    assert seen == ["a second later", ticks[0]]


def test_a_failed_run_is_not_retried_and_keeps_its_unique_key(conn):
    @handler("s.fails", cron=daily()[0], unique_key="k")
    def fails() -> None:
        raise ValueError

    assert [ran.status for ran in drain(conn, ahead=3 * DAY, schedules=fails)] == ["queued"]


def test_too_many_runs_and_unknown_names_are_errors(conn, seen):
    recorder(seen, "s.bill", cron=daily()[0])
    with pytest.raises(InvalidJob, match=r"'s\.bil', but no schedule"):
        drain(conn, ahead=DAY, schedules=["s.bil"])
    with pytest.raises(AssertionError, match=r"more than 2 runs .* 's\.bill'"):
        drain(conn, ahead=3 * DAY, schedules="s.bill", limit=2)


async def test_all_schedules_fire_on_an_async_connection(db, seen):
    _registry.clear()  # other modules have declared schedules that fire each second
    cron, ticks = daily()
    recorder(seen, "s.bill", cron=cron, queue="only")
    async with await db.aconnect() as conn:
        await drain(conn, ahead=DAY, queue="only", schedules=True, limit=100_000)
    assert seen == ticks[:1]
