"""Sorts the tests into those of `make test`, of CI and of `make test-release`, by two markers.

quick      the tests of quick.txt, on the default PostgreSQL                      make test
release    the tests of release.txt, tests with `@pytest.mark.release`,           make test-release
           and the runs on other versions of PostgreSQL, except those of quick.txt
neither    all other tests, and so every new one                                  .ci/run, after make test
"""

from pathlib import Path

import pytest

TESTS = Path(__file__).parents[1]
NEEDS = ("slow", "other_versions", "deployment")


def entries(name: str) -> list[str]:
    """The lines of the list *name*, without comments. Each names a directory, a file or a test function."""
    lines = (line.partition("#")[0].strip() for line in (TESTS / name).read_text(encoding="utf-8").splitlines())
    return [line for line in lines if line]


def marker_of(test_id: str, on_default_version: bool, quick: set[str], slow: set[str]) -> str | None:
    """The marker that the lists give to a test. In *slow*, a `!` keeps one test of a listed file in CI."""
    file, function = test_id.partition("::")[0], test_id.partition("[")[0]
    if quick & {file.rpartition("/")[0], file, function}:
        return "quick" if on_default_version else None
    if not on_default_version or (slow & {file, function} and f"!{function}" not in slow):
        return "release"
    return None


def mark(items: list[pytest.Item], pg_version: str) -> None:
    """Add the markers. *pg_version* is the default version of PostgreSQL."""
    quick, slow = set(entries("quick.txt")), set(entries("release.txt"))
    for item in items:
        given = item.callspec.params if hasattr(item, "callspec") else {}
        is_default = given.get("pg_version", pg_version) == pg_version
        if marker := marker_of(item.nodeid, is_default, quick, slow):
            item.add_marker(marker)
