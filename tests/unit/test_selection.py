"""CI and `make test-release` together run every test, and CI keeps a part of each directory."""

import re

import pytest

from tests.support.selection import TESTS, entries, marker_of
from tests.support.service import ROOT

QUICK, SLOW = set(entries("quick.txt")), set(entries("release.txt"))


def functions_of(file):
    names = re.findall(r"^(?:async )?def (test_\w+)", file.read_text(encoding="utf-8"), re.MULTILINE)
    return [f"{file.relative_to(ROOT).as_posix()}::{name}" for name in names]


def test_each_line_of_the_lists_names_tests_that_exist():
    files = list(TESTS.rglob("test_*.py"))
    known = {file.relative_to(ROOT).as_posix() for file in files} | {
        one for file in files for one in functions_of(file)
    }
    assert {line.removeprefix("!") for line in SLOW} - known == set()
    assert {line for line in QUICK - known if not (ROOT / line).is_dir()} == set()
    assert {line[1:].partition("::")[0] for line in SLOW if line.startswith("!")} - SLOW == set()


def test_each_directory_keeps_tests_in_ci():
    files = list(TESTS.rglob("test_*.py"))
    in_ci = {
        file.parent for file in files for one in functions_of(file) if marker_of(one, True, QUICK, SLOW) != "release"
    }
    assert {file.parent for file in files} == in_ci


@pytest.mark.parametrize(
    ("test_id", "on_default_version", "marker"),
    [
        ("tests/new/test_a.py::test_new[pg18]", True, None),
        ("tests/new/test_a.py::test_new[pg15]", False, "release"),
        ("tests/fast/test_a.py::test_any[pg18]", True, "quick"),
        ("tests/fast/test_a.py::test_any[pg15]", False, None),
        ("tests/slow/test_a.py::test_any[pg18]", True, "release"),
        ("tests/slow/test_a.py::test_kept[pg18]", True, None),
        ("tests/slow/test_a.py::test_kept_not[pg18]", True, "release"),
        ("tests/slow/test_a.py::test_quick[pg18]", True, "quick"),
        ("tests/slow/test_b.py::test_long[pg18]", True, "release"),
    ],
)
def test_the_lists_give_each_test_its_marker(test_id, on_default_version, marker):
    quick = {"tests/fast", "tests/slow/test_a.py::test_quick"}
    slow = {"tests/slow/test_a.py", "!tests/slow/test_a.py::test_kept", "tests/slow/test_b.py::test_long"}
    assert marker_of(test_id, on_default_version, quick, slow) == marker
