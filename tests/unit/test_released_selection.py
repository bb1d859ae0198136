"""`make released` selects the right tests of earlier releases, and judges their results. No such test runs here."""

import ast
import json

import pytest

from tests.released import rewordings
from tests.released.exceptions import of_release
from tests.released.fingerprints import changed, fingerprints_of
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


SUITE = {
    "tests/old/test_it.py": FILE
    + """
def test_kind(): enqueue("t.fail")
def test_module(service): service(handlers="tests.old.handlers")
""",
    "tests/old/helpers.py": HELPERS,
    "tests/old/conftest.py": CONFTEST,
    "tests/old/handlers.py": """
ATTEMPTS = 3
@handler("t.fail", max_attempts=ATTEMPTS)
def fail(): enqueue("t.child")
@handler("t.child")
def child(): return "child"
@handler("t.other")
def other(): return "other"
@on_worker_start
def start(): return "hook"
""",
}


@pytest.mark.parametrize(
    ("old", "new", "to_run"),
    [
        ("tests/old/test_it", "tests/old/test_moved", ""),
        ("test_constant", "test_renamed", ""),
        ("def test_public():", "@pytest.mark.slow\ndef test_public(): 'A docstring.';", ""),
        ("def test_public", "pytestmark = [pytest.mark.slow]\ndef test_public", ""),
        ("@on_worker_start", "def added(): pass\n@on_worker_start", ""),
        ('return "other"', "pass", ""),
        ("def test_public", "@pytest.mark.skip\ndef test_public", "public"),
        ("def test_public(): enqueue()", "", "public"),
        ("assert ENCRYPTED", "assert not ENCRYPTED", "constant"),
        ("return Backoff()", "return Backoff(1)", "fixture"),
        ("backoff.Backoff()", "backoff.Backoff(1)", "other_module shared_fixture"),
        ("ATTEMPTS = 3", "ATTEMPTS = 4", "kind module"),
        ('return "child"', "pass", "kind"),
        ('return "hook"', "pass", "module"),
        ("def test_public", "pytestmark = pytest.mark.skip\ndef test_public", "all"),
        ("def test_public", "@pytest.fixture(autouse=True)\ndef settings(): pass\ndef test_public", "all"),
    ],
)
def test_a_released_test_runs_if_it_has_changed_or_one_of_its_helpers_or_handlers(old, new, to_run):
    edited = {path.replace(old, new): source.replace(old, new) for path, source in SUITE.items()}
    before, after = fingerprints_of(Suite(SUITE)), fingerprints_of(Suite(edited))
    expected = set(before) if to_run == "all" else {f"tests/old/test_it.py::test_{name}" for name in to_run.split()}
    assert edited != SUITE
    assert changed(before, after.values()) == expected


LISTED = "tests/django/test_tasks.py::test_settings_of_a_task_become"
UNLISTED = "tests/doctor/test_command.py::test_other[pg18]"


def test_an_entry_applies_to_whole_release_numbers():
    table = {"9,10 test_a.py": 1, "10 test_b.py": 2, "1 test_c.py": 3}
    assert of_release("0.10.0", table) == {"tests/test_a.py": 1, "tests/test_b.py": 2}
    assert of_release("0.1.0", table) == {"tests/test_c.py": 3}


def test_entries_that_the_source_does_not_confirm_are_reported():
    wrong = Selection("0.8.0", sources={}, to_run=[], internal={}, not_run={}, fingerprints={}).wrong_entries()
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
    monkeypatch.setattr("tests.released.selection.EDITS", {"8 test_a.py": (old, new)})
    selection = Selection("0.8.0", {"tests/test_a.py": "service(processes=4).workers()"}, [], {}, {}, {})
    assert any("changes a setting" in line for line in selection.wrong_entries()) == is_refused


def results_of(directory, case, outcomes):
    results = Results("0.8.0", directory)
    results.file.write_text("".join(json.dumps({"id": case, "outcome": outcome}) + "\n" for outcome in outcomes))
    return results


@pytest.mark.parametrize(("outcome", "needless"), [("passed", [LISTED]), ("failed", []), ("skipped", [])])
def test_an_entry_whose_test_passes_is_reported(tmp_path, outcome, needless):
    results = results_of(tmp_path, LISTED, [outcome])
    assert results.needless_entries([LISTED]) == needless
    assert not results.unexpected()


def test_an_entry_does_not_excuse_an_error_of_a_fixture(tmp_path):
    assert results_of(tmp_path, LISTED, ["error"]).unexpected() == {LISTED}


def test_a_failure_without_an_entry_is_reported(tmp_path):
    assert results_of(tmp_path, UNLISTED, ["failed", "failed"]).unexpected() == {UNLISTED}


def test_a_case_that_passes_only_when_repeated_is_named(tmp_path):
    results = results_of(tmp_path, UNLISTED, ["failed", "passed"])
    assert (results.unexpected(), results.unsteady()) == (set(), {UNLISTED})


def test_a_reworded_message_is_replaced_only_in_the_function_that_was_adapted():
    old = 'def test_a(n):\n    assert "é" + ("one "\n        "two") == f"job {n} ends"\ndef test_b(): "é" + "one two"\n'
    new = 'def test_a(n):\n    assert "é" + "three" == f"job {n} has finished"\n'
    table = {"test_a": rewordings.changes(ast.parse(old).body[0], ast.parse(new).body[0])}

    edited = rewordings.reworded(old, table)

    assert ast.unparse(ast.parse(edited)) == ast.unparse(ast.parse(new + 'def test_b(): "é" + "one two"'))
    assert edited.count("\n") == old.count("\n")
