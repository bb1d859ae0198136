"""`drain` and `assert_enqueued` follow a clock that freezegun or time-machine has set."""

from datetime import UTC, date, datetime, timedelta

import freezegun
import pytest
import time_machine

from supervisor import Backoff, Cron, Job, NewJob, SyncJob, enqueue, enqueue_many, handler, signal, workflow
from supervisor.testing import assert_enqueued, drain
from tests.db.shared import shares_db

pytestmark = shares_db

HOUR, SECOND = timedelta(hours=1), timedelta(seconds=1)
CLOCKS = {"freezegun": freezegun.freeze_time, "time-machine": lambda at: time_machine.travel(at, tick=False)}


@pytest.fixture(params=[("freezegun", 2020), ("time-machine", 2020), ("freezegun", 2060), ("time-machine", 2060)])
def clock(request):
    return request.param


@pytest.fixture
def start(clock):
    return datetime(clock[1], 1, 31, 12, tzinfo=UTC)


@pytest.fixture
def after(clock, start):
    return lambda time=timedelta(0): CLOCKS[clock[0]](start + time)


@pytest.fixture
def conn(db):
    return db.connect(autocommit=False)


@pytest.fixture
def seen():
    names = []

    @handler("clock.note")
    def note(name: str) -> None:
        names.append(name)

    return names


def note(name, **options):
    return NewJob("clock.note", {"name": name}, **options)


def test_a_given_time_and_a_delay_are_compared_with_the_clock(conn, seen, start, after):
    with after():
        enqueue(conn, "clock.note", {"name": "past"}, run_at=start - HOUR)
        enqueue_many(conn, [note("now"), note("third", run_at=start + 3 * HOUR), note("second", in_=2 * HOUR)])
        enqueue(conn, "clock.note", {"name": "first"}, run_at=start + HOUR, ordering_key="a")
        assert assert_enqueued(conn, "clock.note", {"name": "second"})[0].run_at == start + 2 * HOUR
        drain(conn)
    with after(HOUR - SECOND):
        drain(conn)
    assert seen == ["past", "now"]
    with after(HOUR):
        drain(conn)
    assert seen[2:] == ["first"]
    with after(4 * HOUR):
        drain(conn)
    assert seen[3:] == ["second", "third"]


def test_each_delay_counts_from_its_own_enqueue_and_ahead_from_the_clock(conn, seen, after):
    with after():
        enqueue_many(conn, [note("early", in_=2 * HOUR)])
    with after(HOUR):
        enqueue_many(conn, [note("late", in_=2 * HOUR)])
    with after(2 * HOUR):
        drain(conn)
        drain(conn, ahead=HOUR / 2)
        assert seen == ["early"]
        drain(conn, ahead=HOUR)
    assert seen == ["early", "late"]


def test_a_job_from_before_the_clock_was_set_is_due_at_once(conn, seen, after):
    enqueue_many(conn, [note("now")])
    with after():
        drain(conn)
    assert seen == ["now"]


def test_what_a_handler_delays_counts_from_the_clock(conn, seen, after):
    @handler("clock.fails", backoff=Backoff(600, 600))
    def fails(job: Job) -> None:
        if job.attempt == 1:
            enqueue_many(conn, [note("reminder", run_at=datetime.now(UTC) + HOUR)])
            raise ValueError

    with after():
        fails.enqueue(conn)
        assert [ran.event for ran in drain(conn) + drain(conn)] == ["failed"]
    with after(HOUR / 2):
        assert [ran.kind for ran in drain(conn)] == ["clock.fails"]
    with after(HOUR):
        drain(conn)
    assert seen == ["reminder"]


def test_a_workflow_sleeps_by_the_clock(conn, start, after):
    @workflow("clock.sleeps")
    def sleeps(job: SyncJob) -> None:
        job.sleep("rest", HOUR)
        job.sleep_until("evening", start + 6 * HOUR)

    with after():
        sleeps.enqueue(conn)
    events = []
    for hours in (0, 0.9, 1, 5.9, 6):
        with after(hours * HOUR):
            events.append([ran.event for ran in drain(conn)])
    assert events == [["waiting"], [], ["waiting"], [], ["done"]]


def test_schedules_tick_by_the_clock(conn, start, after):
    ticks = []

    @handler("clock.monthly", cron=Cron("0 0 1 * *"))
    def monthly(job: Job) -> None:
        ticks.append(datetime.fromisoformat(job.headers["tick"]))

    with after():
        drain(conn, ahead=24 * HOUR, schedules=[monthly])
    assert ticks == [start + 12 * HOUR]


def test_steps_and_signals_may_have_the_types_that_the_clock_replaces(conn, after, start):
    seen = []

    def today() -> list[date]:
        return [date.today()]  # noqa: DTZ011

    def now() -> datetime:
        return datetime.now(UTC)

    @workflow("clock.typed")
    def typed(job: SyncJob) -> None:
        seen.extend([len(job.step("today", today)), job.step("now", now), job.wait_for("at", type=datetime)])

    with after():
        typed.enqueue(conn)
        signal(conn, "at", start)

        assert [(ran.status, ran.error) for ran in drain(conn)] == [("done", None)]
    assert seen == [1, start, start]
