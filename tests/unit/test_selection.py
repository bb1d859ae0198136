"""A test leaves CI only with a marker that says why, and CI keeps a part of each directory."""

import re

import pytest

from tests.support.selection import NEEDS, TESTS, added_markers, entries
from tests.support.service import ROOT

NEED = rf"pytest\.mark\.({'|'.join(NEEDS)})\b"
FUNCTION = re.compile(r"^(?:async )?def (test_\w+)", re.MULTILINE)


@pytest.fixture(scope="module")
def sources():
    return {file.relative_to(ROOT): file.read_text(encoding="utf-8") for file in TESTS.rglob("test_*.py")}


def functions_in_ci(source):
    if re.search(rf"^pytestmark = .*{NEED}", source, re.MULTILINE):
        return []
    unmarked = (part for part in source.split("\n\n\n") if not re.search(rf"^@{NEED}", part, re.MULTILINE))
    return [name for part in unmarked for name in FUNCTION.findall(part)]


def test_each_line_of_the_quick_list_names_tests_that_run_in_ci(sources):
    known = {
        line
        for file, source in sources.items()
        for name in functions_in_ci(source)
        for line in (str(file.parent), str(file), f"{file}::{name}")
    }
    assert set(entries("quick.txt")) - known == set()


def test_each_directory_keeps_tests_in_ci(sources):
    in_ci = {file.parent for file, source in sources.items() if functions_in_ci(source)}
    assert {file.parent for file in sources} == in_ci


def test_a_test_says_what_it_needs_instead_of_using_the_derived_marker(sources):
    assert [file for file, source in sources.items() if re.search(r"mark\.release\b", source)] == []


@pytest.mark.parametrize(
    ("test_id", "own", "added"),
    [
        ("tests/new/test_a.py::test_new[pg18]", "timeout", ""),
        ("tests/new/test_a.py::test_new[pg15]", "", "other_versions release"),
        *(("tests/new/test_a.py::test_new[pg18]", need, "release") for need in NEEDS),
        ("tests/new/test_a.py::test_new[pg18]", "slow completeness", ""),
        ("tests/new/test_a.py::test_quick[pg18]", "", "quick"),
        ("tests/new/test_a.py::test_quick_not[pg18]", "", ""),
        ("tests/fast/test_a.py::test_any[pg18]", "", "quick"),
        ("tests/fast/test_a.py::test_any[pg15]", "", ""),
    ],
)
def test_each_test_gets_its_markers(test_id, own, added):
    quick = {"tests/fast", "tests/new/test_a.py::test_quick"}
    assert added_markers(test_id, "pg18" in test_id, quick, own.split()) == set(added.split())
