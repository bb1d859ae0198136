"""`supervisor schedules skip` skips the runs up to a time, and leaves later ones to fire."""

from datetime import UTC, datetime, timedelta

import pytest

from supervisor.core.features.cron import skipping
from supervisor.core.runtime import exit_codes
from supervisor.schedules import add_schedule, pause_schedule, schedules, set_schedule
from tests.support.backfills import LOST, skip
from tests.support.cli import cli  # noqa: F401
from tests.support.schedules import declare, entry

# ruff: noqa: F811 - the fixture

BACKUP = datetime(2026, 3, 28, 9, tzinfo=UTC)
ROWS = "select to_jsonb(s) from supervisor.schedule s order by name"


def overdue(db, *names, cron="0 * * * *", **options):
    conn = db.connect()
    for name in names:
        add_schedule(conn, name, "t.effect", cron=cron, **options)
    db.execute("update supervisor.schedule set next_at = %s, plan_from = null", [BACKUP])
    return conn


def test_the_preview_lists_what_the_command_skips_and_a_repeat_does_nothing(db, cli):
    conn = overdue(db, "bill:1", "bill:[2]", "billing")
    before = db.rows(ROWS)
    preview = skip(cli, "--prefix", "bill:", "--dry-run")
    shown = cli("schedules", "skip", "--until", LOST, "--prefix", "bill:", "--dry-run")
    assert db.rows(ROWS) == before
    assert "bill:[2]" in shown.out
    assert "would skip the runs of 2 schedules up to 2026-03-28 12:00:00Z" in shown.out
    assert preview["bill:1"] == {
        "name": "bill:1", "scheduler": "supervisor", "kind": "t.effect", "runs": 4, "is_count_exact": True,
        "first": "2026-03-28T09:00:00+00:00", "last": "2026-03-28T12:00:00+00:00",
        "next": "2026-03-28T13:00:00+00:00", "problem": None,
    }  # fmt: skip

    assert skip(cli, "--prefix", "bill:") == preview
    assert skip(cli, "--prefix", "bill:") == skip(cli, "--prefix", "bill_") == {}
    after = [(one.name, one.skipped, one.next_at.astimezone(UTC).hour) for one in schedules(conn)]
    assert after == [("bill:1", 4, 13), ("bill:[2]", 4, 13), ("billing", 0, 9)]


def test_later_runs_fire_as_the_policy_says(db, cli, service):
    conn = db.connect()
    for missed in ("once", "skip", 1000):
        add_schedule(conn, str(missed), "t.effect", every=timedelta(days=1), missed=missed, queue="unserved")
    today = db.value("select date_trunc('day', now(), 'UTC')")
    db.execute("update supervisor.schedule set plan_from = %s", [today - timedelta(days=5)])  # not planned yet
    assert {one["runs"] for one in skip(cli, until=(today - timedelta(days=2)).isoformat()).values()} == {3}

    service(processes=1, queues="default")  # a finished job would lose its headers
    db.wait_for("select count(*) from supervisor.schedule where next_at > now()", 3)
    rows = db.rows("select headers ->> 'schedule', (headers ->> 'tick')::timestamptz from supervisor.job")
    assert {(name, (tick - today).days) for name, tick in rows if tick <= today} - {("skip", 0)} == {
        ("once", 0), ("1000", -1), ("1000", 0),
    }  # fmt: skip
    assert "a supervisor seems to be running" in cli("schedules", "skip", "--until", LOST).err


def test_a_declared_or_retired_schedule_stays_skipped_when_a_supervisor_declares_it(db, cli):
    entries = [entry(name, cron="0 * * * *") for name in ("k", "k:retired", "k:paused", "k:set")]
    declare(db, *entries)
    declare(db, *entries[:1], *entries[2:])
    conn = db.connect()
    pause_schedule(conn, "k:paused")
    set_schedule(conn, "k:set", cron="30 2 * * *", tz="Europe/Paris")
    db.execute("update supervisor.schedule set next_at = %s where name <> 'k:set'", [BACKUP])
    db.execute("update supervisor.schedule set plan_from = %s where name = 'k:set'", [BACKUP])

    skipped = skip(cli, until="2026-03-29T01:00:00Z")  # Paris has no 02:30 on this day
    assert {name: one["runs"] for name, one in skipped.items()} == {"k": 17, "k:retired": 17, "k:set": 1}
    db.execute("delete from supervisor.schedule_version")
    declare(db, *(one._replace(priority=5) for one in entries))
    assert {one.name: (one.state, f"{one.next_at.astimezone(UTC):%d %H:%M}") for one in schedules(conn)} == {
        "k": ("open", "29 02:00"),
        "k:retired": ("open", "29 02:00"),
        "k:paused": ("paused", "28 09:00"),
        "k:set": ("open", "30 00:30"),
    }


def test_a_schedule_whose_zone_this_machine_lacks_is_left_to_a_supervisor_to_plan(db, cli):
    overdue(db, "mars")
    db.execute("update supervisor.schedule set tz = 'Mars/Olympus'")
    assert "not a known time zone" in skip(cli)["mars"]["problem"]
    assert db.rows("select next_at, plan_from from supervisor.schedule") == [(None, datetime.fromisoformat(LOST))]
    assert skip(cli) == {}


@pytest.mark.parametrize(
    "until",
    [
        "2026-03-28 12:00:00.5+00",
        " 2026-03-28T21:00+09:00 ",
        "2026-03-28 13:00:00 +0100",
        "2026-03-28 21:00",
        "2026-03-28 12:00:00 UTC",
    ],
)
def test_a_time_may_be_written_as_postgresql_or_our_commands_print_it(db, cli, until):
    overdue(db, "a")
    assert skip(cli, until=until, TZ="Asia/Tokyo")["a"]["last"] == "2026-03-28T12:00:00+00:00"


def test_other_schedulers_of_celery_are_mentioned_only_to_its_users(db, cli):
    def notices(*words):
        return cli("schedules", "skip", "--until", LOST, *words).err

    assert ("django-celery-beat" in notices("--celery", "shop:app"), notices()) == (True, "")


def test_a_time_that_is_unclear_or_in_the_future_is_refused(db, cli):
    overdue(db, "a", cron="* * * * * *")
    before = db.rows(ROWS)
    for until in ("yesterday", "", "28/03/2026", "0001-01-01T00:00+05:00"):
        cli("schedules", "skip", "--until", until).refused(exit_codes.USAGE, "--until")
    cli("schedules", "skip", "--until", "2999-01-01").refused(exit_codes.USAGE, "is in the future")
    assert db.rows(ROWS) == before
    skipped = skip(cli, until="now")["a"]
    assert (skipped["runs"], skipped["is_count_exact"]) == (10_000, False)


def test_a_schedule_that_has_fired_or_changed_since_it_was_read_is_not_moved_back(db):
    conn, until = overdue(db, "changed", "fired", "same"), datetime.fromisoformat(LOST)
    skips = skipping.find_due(conn, db.schema, until, "", lambda *_: None)
    set_schedule(conn, "changed", missed=5)
    db.execute("update supervisor.schedule set next_at = now() + interval '1 hour' where name = 'fired'")
    assert [runs.name for runs in skipping.skip_due(conn, db.schema, until, skips)] == ["same"]
    assert [one.due.name for one in skipping.find_due(conn, db.schema, until, "", lambda *_: None)] == ["changed"]


def test_ten_thousand_schedules_are_skipped_in_one_command(db, cli):
    overdue(db, "first")
    db.execute(
        "insert into supervisor.schedule select (jsonb_populate_record(s, jsonb_build_object("
        "'name', 'customer:' || n, 'cron', n % 60 || ' * * * *'))).*"
        " from supervisor.schedule s, generate_series(1, 9999) n"
    )
    assert len(skip(cli)) == 10_000
    assert db.value("select count(*) from supervisor.schedule where next_at > %s", [LOST]) == 10_000
