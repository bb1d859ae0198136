"""`make released` selects the right tests of earlier releases, and judges their results. No such test runs here."""

import ast
import json

import pytest

from tests.released import rewordings
from tests.released.results import Results
from tests.released.selection import Selection
from tests.released.tree import GONE, follow_moves
from tests.released.usage import Suite

FILE = """
import pytest
from supervisor import enqueue
from supervisor.db.migrate import migrate
from supervisor.db.schema.constants import ENCRYPTED
from supervisor.model.backoff import Backoff, Removed
from tests.old.helpers import delay

@pytest.fixture
def backoff():
    return Backoff()

def test_public(): enqueue()
def test_constant(): assert ENCRYPTED
def test_helper(): migrate()
def test_local_name(Backoff): Backoff()
def test_call(): Backoff()
def test_fixture(backoff): pass
def test_shared_fixture(shared): pass
def test_other_module(): delay()
def test_removed(): assert Removed
def test_patch(monkeypatch): monkeypatch.setattr("supervisor.model.backoff.Backoff", None)
"""
HELPERS = "from supervisor.model import backoff\ndef delay(): backoff.Backoff()"
CONFTEST = "import pytest\nfrom tests.old.helpers import delay\n@pytest.fixture\ndef shared(): delay()"


def test_each_function_is_judged_by_what_it_uses():
    suite = Suite({"tests/old/test_it.py": FILE, "tests/old/helpers.py": HELPERS, "tests/old/conftest.py": CONFTEST})
    calls = ["calls supervisor.model.backoff.Backoff"]
    assert {test.partition("::test_")[2]: uses for test, uses in suite.internal_uses().items()} == {
        **{name: [] for name in ("public", "constant", "helper", "local_name")},
        **dict.fromkeys(("call", "fixture", "shared_fixture", "other_module"), calls),
        "removed": ["needs supervisor.model.backoff.Removed, which is gone"],
        "patch": ["patches supervisor.model.backoff.Backoff"],
    }


def test_internal_imports_follow_their_names_and_public_ones_do_not():
    source = "from supervisor.backoff import (\n    Backoff, Removed,\n)\nfrom supervisor.testing import Backoff"
    assert follow_moves(source).split("\n") == [
        f"from supervisor.model.backoff import Backoff as Backoff; Removed = {GONE}",
        "",
        "",
        "from supervisor.testing import Backoff",
    ]


def test_a_test_keeps_its_fingerprint_unless_it_changes_or_something_of_its_file_that_it_uses():
    def fingerprints(source, path="tests/old/test_it.py"):
        return {test.partition("::")[2]: one for test, one in Suite({path: source}).fingerprints().items()}

    before = fingerprints(FILE)
    edited = FILE.replace("return Backoff()", "return Backoff(1)").replace("assert ENCRYPTED", "assert not ENCRYPTED")

    assert fingerprints(f"# moved\n{FILE}", "tests/new/test_other.py") == before
    assert fingerprints(FILE.replace("test_constant", "test_renamed"))["test_renamed"] == before["test_constant"]
    assert {name for name, one in fingerprints(edited).items() if one != before[name]} == {
        "test_constant",
        "test_fixture",
    }


def test_a_later_suite_covers_the_same_test_unless_a_switch_may_change_its_result():
    sources = {"tests/test_a.py": "", "tests/test_b.py": "", "tests/test_c.py": "from celery import Celery"}
    prints = {f"{path}::test_it": path for path in sources}
    selection = Selection("0.4.0", sources, to_run=list(prints), internal={}, not_run={}, fingerprints=prints)
    assert selection.covered_by({"tests/test_a.py", "tests/test_c.py"}) == {"tests/test_a.py::test_it"}


LISTED = "tests/doctor/test_command.py::test_the_page_names_every_check"
UNLISTED = "tests/doctor/test_command.py::test_other[pg18]"


def test_entries_that_the_source_does_not_confirm_are_reported():
    wrong = Selection("0.6.0", sources={}, to_run=[], internal={}, not_run={}, fingerprints={}).wrong_entries()
    assert f"{LISTED} matches no test that is run" in wrong
    assert "tests/unit/test_circles.py does not contain 'grimp'" in wrong
    assert any(line.startswith("tests/db/test_schema_script.py does not contain") for line in wrong)


@pytest.mark.parametrize(
    ("old", "new", "is_refused"),
    [
        ("service(", "service(extra_workers=0, ", True),
        ("service(", "service(**{'pacing': 'off'}, ", True),
        ("service(", "service(env={'SUPERVISOR_PACING': 'off'}, ", True),
        ("service(", "service(arguments=['--lease-s', '9'], ", True),
        ("4", "1", True),
        ("processes=4", "", True),
        ("processes=4).workers()", "processes=4).processes()", False),
    ],
)
def test_an_edit_may_not_change_a_setting(monkeypatch, old, new, is_refused):
    monkeypatch.setattr("tests.released.selection.EDITS", {"6 test_a.py": (old, new)})
    selection = Selection("0.6.0", {"tests/test_a.py": "service(processes=4).workers()"}, [], {}, {}, {})
    assert any("changes a setting" in line for line in selection.wrong_entries()) == is_refused


def results_of(directory, case, *, uses_db=False, **outcomes):
    results = Results("0.6.0", directory)
    for mode, history in outcomes.items():
        lines = (json.dumps({"id": case, "outcome": one, "upgraded": uses_db}) + "\n" for one in history)
        results.file(mode).write_text("".join(lines))
    return results


@pytest.mark.parametrize(("outcome", "needless"), [("passed", [LISTED]), ("failed", []), ("skipped", [])])
def test_an_entry_whose_test_passes_is_reported(tmp_path, outcome, needless):
    results = results_of(tmp_path, LISTED, upgraded=[outcome])
    assert results.needless_entries([LISTED]) == needless
    assert not results.open_failures()


def test_an_entry_does_not_excuse_an_error_of_a_fixture(tmp_path):
    assert results_of(tmp_path, LISTED, upgraded=["error"]).open_failures() == {LISTED}


@pytest.mark.parametrize(("uses_db", "failures"), [(True, {UNLISTED}), (False, set())])
def test_the_setting_does_not_excuse_a_failure_on_an_upgraded_database(tmp_path, uses_db, failures):
    results = results_of(tmp_path, UNLISTED, uses_db=uses_db, upgraded=["failed"], setting=["passed"])
    assert results.open_failures() == failures


def test_a_case_that_passes_only_when_repeated_is_named(tmp_path):
    results = results_of(tmp_path, UNLISTED, upgraded=["failed", "passed"])
    assert (results.open_failures(), results.unsteady()) == (set(), {UNLISTED})


def test_a_reworded_message_is_replaced_only_in_the_function_that_was_adapted():
    old = 'def test_a(n):\n    assert "é" + ("one "\n        "two") == f"job {n} ends"\ndef test_b(): "é" + "one two"\n'
    new = 'def test_a(n):\n    assert "é" + "three" == f"job {n} has finished"\n'
    table = {"test_a": rewordings.changes(ast.parse(old).body[0], ast.parse(new).body[0])}

    edited = rewordings.reworded(old, table)

    assert ast.unparse(ast.parse(edited)) == ast.unparse(ast.parse(new + 'def test_b(): "é" + "one two"'))
    assert edited.count("\n") == old.count("\n")
