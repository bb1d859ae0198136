"""A field that a release adds to one of our own classes does not change the arguments of a recorded step."""

import json
import subprocess
import sys

import pytest
from pydantic import BaseModel

from supervisor import EndedStep, signal
from supervisor.db.schema.migrate import migrate
from supervisor.durable.inferred.digests import digest_of
from supervisor.durable.journal.arguments import as_recorded, digest_of_data
from supervisor.durable.journal.own_fields import DIGESTED_FIELDS
from tests.support.logins import OWNER
from tests.support.service import ROOT, Service
from tests.upgrade import releases
from tests.upgrade.test_pickles import public_classes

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
        db.execute("select supervisor.enqueue('order.strict'), supervisor.enqueue('order.inferred')")
        db.wait_for("select count(*) from supervisor.jobs where waits_for = 'signal'", 2, 60)
        assert service.stop() == 0

    migrate(db.conninfo)
    signal(db.connect(), "taken over")
    with Service(db, root=second, **SETTINGS):
        db.wait_for("select count(*) from supervisor.job", 0, 60)

    ends = "select status, last_error from supervisor.jobs where kind in ('ended.strict', 'ended.inferred')"
    assert db.rows(ends) == [("done", None)] * 2


@pytest.mark.parametrize("digest", [digest_of_data, digest_of])
def test_a_later_field_is_ignored_and_other_data_is_not(digest):
    step = EndedStep(name="charge", value=1, ended_s=None)
    recorded = digest(7, (step,), None)
    with_later_field, with_other_value = (step.model_copy(update={name: 2}) for name in ("later", "value"))

    assert digest(7, (with_later_field,), None) == recorded
    for earlier in (recorded, recorded.in_0_7):
        assert as_recorded(digest(7, (with_other_value,), None), earlier, None) != earlier


def test_each_public_model_has_a_closed_list_of_fields():
    assert {cls for cls in public_classes().values() if issubclass(cls, BaseModel)} <= DIGESTED_FIELDS.keys()


def test_no_public_named_tuple_has_gained_a_field():
    before, now = (
        json.loads(subprocess.check_output([sys.executable, "-c", FIELDS_OF_TUPLES], cwd=root))
        for root in (releases.previous().root, ROOT)
    )
    assert "FailedJob" in before
    assert {name: now[name] for name in before} == before
