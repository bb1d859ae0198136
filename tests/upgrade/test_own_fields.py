"""A field that a release adds to one of our own classes does not change the arguments of a recorded step."""

import json
import subprocess
import sys

import pytest
from pydantic import BaseModel

import supervisor
from supervisor import EndedStep, needs, queues, schedules, signal
from supervisor.core.db.schema.migrate import migrate
from supervisor.workflows.journal.arguments import DIGESTED_FIELDS, as_recorded, digest_of_data
from tests.support.logins import OWNER
from tests.support.service import ROOT, Service
from tests.upgrade import releases

SETTINGS = {"handlers": "tests.upgrade.ended_handlers", "roles": OWNER, "processes": 1}
FIELDS_OF_TUPLES = """
import json, supervisor, supervisor.errors
classes = {name: getattr(supervisor, name) for name in supervisor.__all__} | vars(supervisor.errors)
print(json.dumps({name: value._fields for name, value in classes.items() if hasattr(value, "_fields")}))
"""


@pytest.mark.parametrize(
    ("release", "state"),
    [
        ("0.7.0", "begun before the migration"),
        ("0.8.0", "begun before the migration"),
        (releases.LAST, "begun after the migration"),
        (releases.LAST, "taken over from this tree"),
    ],
)
def test_a_failure_handler_continues_in_the_other_release(blank_db, release, state):
    db, old = blank_db, releases.of(release)
    first, second = (ROOT, old.root) if state == "taken over from this tree" else (old.root, ROOT)
    assert old.command(db, "migrate").returncode == 0
    if state != "begun before the migration":
        migrate(db.conninfo)
    with Service(db, root=first, **SETTINGS) as service:
        db.execute("select supervisor.enqueue('order.strict'), supervisor.enqueue('order.handler')")
        db.wait_for("select count(*) from supervisor.jobs where waits_for = 'signal'", 2, 60)
        assert service.stop() == 0

    migrate(db.conninfo)
    signal(db.connect(), "taken over")
    with Service(db, root=second, **SETTINGS):
        db.wait_for("select count(*) from supervisor.job", 0, 60)

    ends = "select status, last_error from supervisor.jobs where kind in ('ended.strict', 'ended.handler')"
    assert db.rows(ends) == [("done", None)] * 2


def test_a_later_field_is_ignored_and_other_data_is_not():
    step = EndedStep(name="charge", value=1, ended_s=None)
    recorded = digest_of_data(7, (step,), None)
    with_later_field, with_other_value = (step.model_copy(update={name: 2}) for name in ("later", "value"))

    assert digest_of_data(7, (with_later_field,), None) == recorded
    for earlier in (recorded, recorded.in_0_7):
        assert as_recorded(digest_of_data(7, (with_other_value,), None), earlier, None) != earlier


def test_each_public_model_has_a_closed_list_of_fields():
    public = [getattr(module, name) for module in (supervisor, needs, queues, schedules) for name in module.__all__]
    assert {one for one in public if isinstance(one, type) and issubclass(one, BaseModel)} <= DIGESTED_FIELDS.keys()


def test_no_public_named_tuple_has_gained_a_field():
    before, now = (
        json.loads(subprocess.check_output([sys.executable, "-c", FIELDS_OF_TUPLES], cwd=root))
        for root in (releases.previous().root, ROOT)
    )
    assert "FailedJob" in before
    assert {name: now[name] for name in before} == before
