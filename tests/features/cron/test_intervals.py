"""Schedules by interval and with jitter, and cron steps that do not mean what they say."""

import random
from collections import Counter
from datetime import UTC, datetime, timedelta
from itertools import pairwise

import psycopg
import pytest

from supervisor import Cron, handler
from supervisor.core.features.cron.parent import _parts
from supervisor.core.features.cron.timetable import DueTicks, misleading_step
from supervisor.core.runtime.advice import redirected
from supervisor.errors import InvalidHandler, InvalidSchedule
from supervisor.schedules import add_schedule, next_ticks, schedules, set_schedule, unset_schedule
from tests.db.shared import shares_db
from tests.support.advice import advised
from tests.support.schedules import declare, due_now, fire, look

pytestmark = shares_db
Refused = psycopg.errors.InvalidParameterValue


def test_ticks_keep_their_interval_across_clock_changes_wherever_the_search_begins(db):
    rng, conn = random.Random(1), db.connect()
    for _ in range(50):
        every = timedelta(seconds=rng.randint(1, 366) * rng.choice([1, 60, 3600, 86_400]))
        add_schedule(conn, "one", "k", every=every, tz="Europe/Paris")
        [stored], start = schedules(conn), datetime(2030, 3, 31, tzinfo=UTC)
        ticks = [one.astimezone(UTC) for one in next_ticks(stored.cron, tz=stored.tz, count=30, after=start)]
        assert start < ticks[0] <= start + every
        assert {later - one for one, later in pairwise(ticks)} == {every}
        assert next_ticks(every=every, after=ticks[3] + every * rng.random()) == ticks[4:7]


def test_an_operator_sets_interval_and_jitter_in_place_of_the_handlers(db):
    @handler("intervals.poll", every=timedelta(minutes=90), jitter=60)
    def poll() -> None: ...

    conn = db.connect()
    declare(db, *poll.entries, kinds=(poll.kind,))
    for command, expected in (
        (lambda: set_schedule(conn, poll.kind, jitter=0), ("every 90m", 0)),
        (lambda: set_schedule(conn, poll.kind, every=7200), ("every 2h", 0)),
        (lambda: unset_schedule(conn, poll.kind), ("every 90m", 60)),
    ):
        command()
        assert [(one.cron, one.jitter_s) for one in schedules(conn)] == [expected]


def test_bad_lengths_are_refused_in_python_and_sql(db):
    for given in (
        {},
        {"every": 0},
        {"every": 1.5},
        {"every": 1e9},
        {"every": 5, "jitter": -1},
        {"every": 5, "cron": "* * * * *"},
    ):
        with pytest.raises(InvalidSchedule):
            add_schedule(db.connect(), "one", "k", **given)
        named = "".join(f", {name} => '{value}'" for name, value in given.items())
        with pytest.raises(Refused):
            db.execute(f"select supervisor.add_schedule('one', 'k'{named})")
    with pytest.raises(Refused, match="months"):
        db.execute("select supervisor.add_schedule('one', 'k', every => '1 month')")


def test_a_thousand_schedules_are_spread_over_their_jitter_also_after_an_outage(db):
    db.execute(
        "select supervisor.add_schedule('t' || n, 'k', '0 3 * * *', missed => 300, jitter => '1h')"
        " from generate_series(1, 1000) n"
    )
    db.execute("update supervisor.schedule set next_at = now() - interval '5h'")
    parts = list(_parts(list(look(db).values())))
    assert (sum(map(len, parts)), max(map(len, parts))) == (1000, 3), "a statement adds at most 1,000 jobs"
    db.execute(
        "select supervisor.fire_ticks(name, revision, next_at, array[next_at], 0, null) from supervisor.schedule"
    )
    waits = db.rows("select run_at - created_at from supervisor.job")
    sixths = Counter(wait // timedelta(minutes=10) for (wait,) in waits)
    assert sorted(sixths) == [*range(6)]
    assert max(sixths.values()) < 210


def test_the_jobs_of_one_schedule_are_later_by_the_same_time(db):
    add_schedule(db.connect(), "k", "k", every=1, jitter=86_400)
    found = due_now(db)
    fire(db, found, DueTicks((found.next_at - timedelta(seconds=1), found.next_at), 0, None))
    assert db.value("select max(run_at) - min(run_at) from supervisor.job") == timedelta(seconds=1)


def test_python_and_sql_find_the_same_misleading_steps(db):
    for place, size in enumerate((60, 60, 24, 31, 12, 7)):
        for term, wrong in {
            f"*/{size}": False,
            "1-5/2": False,
            f"*/{size + 1}": True,
            "1,2-5/90": True,
            "2-2/3": True,
        }.items():
            fields = ["*"] * place + [term] + ["*"] * (5 - place)
            for cron in (" ".join(fields), " ".join(fields[bool(place) :])):
                expected = f"cron {misleading_step(cron)}" if wrong else misleading_step(cron)
                assert db.value("select supervisor.misleading_step(%s)", [cron]) == expected
                assert (expected is not None) == wrong


@pytest.mark.parametrize("cron", ["*/90 * * * *", "0 0 L/2 * *"])
def test_a_misleading_step_is_refused_unless_a_program_has_it_already(db, cron):
    conn = db.connect()
    with conn.transaction():
        with pytest.raises(InvalidSchedule, match=", but "):
            add_schedule(conn, "old", "k", cron=cron)
        add_schedule(conn, "old", "k", cron="@daily")
    for call in ("add_schedule('new', 'k', %s)", "set_schedule('old', %s)"):
        with pytest.raises(Refused, match=", but "):
            db.execute(f"select supervisor.{call}", [cron])
    db.execute("update supervisor.schedule set cron = %s", [cron])
    with pytest.warns(RuntimeWarning, match=", but "):
        assert add_schedule(conn, "new", "k", cron=cron)
    with pytest.raises(InvalidHandler, match=", but "):
        handler("intervals.old", cron=cron)


def test_a_range_across_midnight_is_refused_with_its_cause(db):
    with pytest.raises(InvalidSchedule, match="must go upwards"):
        next_ticks("0 22-2 * * *")
    assert "must go upwards" in db.value("select supervisor.cron_problem('0 0 * * SAT-SUN')")


def handler_with(cron):
    @handler("declared", cron=cron)
    def declared() -> None: ...


@pytest.mark.parametrize("cron", ["0 12 * * ? *", "15 10 ? * * *", "CRON_TZ=Asia/Tokyo 0/15 * * * ? *"])
def test_an_expression_from_aws_is_refused_unless_it_is_in_use(db, cron):
    conn = db.connect()
    with pytest.raises(InvalidSchedule, match="Leave out the year"):
        add_schedule(conn, "one", "k", cron=cron)
    with pytest.raises(InvalidHandler, match="Leave out the year"):
        handler_with(cron)
    stored = cron.removeprefix("CRON_TZ=Asia/Tokyo ").replace("?", "*")
    add_schedule(conn, "one", "k", cron=stored)  # as an earlier release has stored it
    with advised("schedule 'one': .*Leave out the year.*accepted because"):
        add_schedule(conn, "one", "k", cron=cron)
    assert [one.cron for one in schedules(conn)] == [stored]


@pytest.mark.parametrize(
    "cron", ["0 8 ? * MON-FRI *", "0 12 * * ? 2030", "0 0 12 * * ? *", "cron(0 12 * * ? *)", "rate(5 minutes)"]
)
def test_other_forms_of_aws_and_quartz_are_refused_with_the_cause(cron):
    with pytest.raises(InvalidSchedule, match="year"):
        next_ticks(cron)


@pytest.mark.parametrize(
    ("timing", "warning"),
    [
        ({"every": 86_400, "tz": "America/Los_Angeles"}, "has no effect on an interval"),
        ({"cron": "0 0 12 ? * 2"}, "weekday 2 is Tuesday here"),
        ({"cron": "*/45 * * * *"}, "minutes 0, 45"),
        ({"cron": "0 0 */18 * * *"}, "hours 0, 18"),
        ({"cron": "0 3 * * *", "tz": "Etc/GMT+5"}, "is UTC-5"),
    ],
)
def test_a_schedule_that_is_easy_to_misread_is_accepted_with_a_warning(db, timing, warning):
    conn = db.connect()
    with advised(f"schedule 'one': .*{warning}"):
        assert add_schedule(conn, "one", "k", **timing)
    with advised(f"schedule 'one': .*{warning}"):
        set_schedule(conn, "one", **timing)
    with advised(f"schedule 'declared': .*{warning}"):
        handler_with(Cron(**{"expression" if name == "cron" else name: value for name, value in timing.items()}))


@pytest.mark.filterwarnings("error::RuntimeWarning")
@pytest.mark.parametrize("cron", ["0 0 12 * * ?", "0 0 3 ? * MON", "*/30 */12 * * *", "*/7 * * * 1", "? 3 * * *"])
def test_a_clear_schedule_gets_no_warning(db, cron):
    with redirected(pytest.fail):
        assert add_schedule(db.connect(), "one", "k", cron=cron, tz="Europe/Paris")


@pytest.mark.parametrize("cron", ["0 9 * * MON, WED", "0 9, 17 * * *", "0 9 * * MON, WED, FRI"])
def test_a_space_in_a_list_is_refused_with_the_cause(cron):
    with pytest.raises(InvalidSchedule, match="has a space in a list"):
        next_ticks(cron)


def test_sql_warns_of_an_interval_with_a_time_zone(db):
    conn, said = db.connect(), []
    conn.add_notice_handler(lambda notice: said.append(notice.message_primary))
    conn.execute("select supervisor.add_schedule('one', 'k', every => '1 day', tz => 'Asia/Tokyo')")
    conn.execute("select supervisor.set_schedule('one', tz => 'Europe/Paris')")
    conn.execute("select supervisor.set_schedule('one', cron => '0 3 * * *')")
    assert [line.partition(" has no effect")[0] for line in said] == [
        "the time zone Asia/Tokyo",
        "the time zone Europe/Paris",
    ]
