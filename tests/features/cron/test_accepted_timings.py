"""Schedules accept ranges that end on Sunday, and time zones that only Python knows."""

import zoneinfo
from datetime import UTC, datetime
from importlib.resources import files

import psycopg
import pytest

from supervisor.errors import InvalidSchedule
from supervisor.schedules import add_schedule, next_ticks, schedules, set_schedule
from tests.db.shared import shares_db

pytestmark = shares_db


@pytest.mark.parametrize(
    ("weekdays", "days"),
    [("SAT-SUN", {6, 7}), ("fri-sun/2", {5, 7}), ("6-0,TUE", {2, 6, 7}), ("1,6-Sun ", {1, 6, 7}), ("SUN-SUN", {7})],
)
def test_a_range_of_weekdays_may_end_on_sunday(db, weekdays, days):
    cron, conn = f"0 9 * * {weekdays}", db.connect()
    assert {tick.isoweekday() for tick in next_ticks(cron, after=datetime(2026, 1, 1, tzinfo=UTC), count=7)} == days

    add_schedule(conn, "python", "k", cron=cron)
    db.execute("select supervisor.add_schedule('sql', 'k', %s)", [cron])
    [stored] = {schedule.cron.strip() for schedule in schedules(conn)}
    assert db.value("select supervisor.cron_problem(%s)", [stored]) is None, "earlier releases can read it"


def test_a_range_in_another_field_must_still_go_upwards(db):
    with pytest.raises(InvalidSchedule, match="must go upwards"):
        next_ticks("0 5-0 * * *")
    with pytest.raises(psycopg.DataError, match="must go upwards"):
        db.execute("select supervisor.add_schedule('sql', 'k', '0 5-0 * * *')")


def test_python_may_use_a_zone_that_the_server_lacks(db, tmp_path, request):
    for name in ("Atlantis", "Lemuria"):
        (tmp_path / name).write_bytes((files("tzdata") / "zoneinfo/Asia/Tokyo").read_bytes())
    zoneinfo.reset_tzpath([str(tmp_path)])
    request.addfinalizer(zoneinfo.reset_tzpath)
    conn = db.connect()

    add_schedule(conn, "report", "k", cron="0 9 * * *", tz="Atlantis")
    set_schedule(conn, "report", tz="Lemuria")
    set_schedule(conn, "report", missed=2)

    assert [(schedule.defined_tz, schedule.tz) for schedule in schedules(conn)] == [("Atlantis", "Lemuria")]
    for zone in ("Mu", ""):
        with pytest.raises(psycopg.DataError, match="not a known time zone"):
            conn.execute("select supervisor.set_schedule('report', tz => %s)", [zone])
