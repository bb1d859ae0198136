"""Expressions that were pasted from a web page, or typed from memory, work or get an error that names the cause."""

import pytest

from supervisor.errors import InvalidSchedule
from supervisor.schedules import add_schedule


def test_a_no_break_space_separates_fields(db):
    assert add_schedule(db.connect(), "report", "k", cron="0\xa08 * * *")
    assert "no-break space" in db.value("select supervisor.cron_problem(%s)", ["0\xa08 * * *"])


@pytest.mark.parametrize(("cron", "name"), [("0 8 * * Monday-Friday", "MON"), ("0 8 1 june *", "JUN")])
def test_a_long_name_is_refused_with_its_short_form(db, cron, name):
    with pytest.raises(InvalidSchedule, match=f"as in {name}"):
        add_schedule(db.connect(), "report", "k", cron=cron)
    assert f"as in {name}" in db.value("select supervisor.cron_problem(%s)", [cron])
