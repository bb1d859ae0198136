"""Adds the markers that sort the tests into those of `make test`, of CI and of `make verify`.

quick            the tests of quick.txt, on the default PostgreSQL
other_versions   the runs on other versions of PostgreSQL, except those of quick.txt
release          the tests with one of the markers in NEEDS; CI runs all others

A test with the marker `completeness` does not count as `slow`, even if its file has that marker.
"""

from collections.abc import Collection
from pathlib import Path

import pytest

TESTS = Path(__file__).parents[1]
NEEDS = ("slow", "other_versions", "deployment")


def entries(name: str) -> list[str]:
    """The lines of the list *name*, without comments. Each names a directory, a file or a test function."""
    lines = (line.partition("#")[0].strip() for line in (TESTS / name).read_text(encoding="utf-8").splitlines())
    return [line for line in lines if line]


def added_markers(test_id: str, on_default_version: bool, quick: set[str], own: Collection[str]) -> set[str]:
    """The markers that a test gets in addition to its *own*."""
    own = {*own} - {"slow"} if "completeness" in own else own
    file, function = test_id.partition("::")[0], test_id.partition("[")[0]
    if quick & {file.rpartition("/")[0], file, function}:
        added = {"quick"} if on_default_version else set()
    else:
        added = set() if on_default_version else {"other_versions"}
    return added if added.union(own).isdisjoint(NEEDS) else added | {"release"}


def mark(items: list[pytest.Item], pg_version: str) -> None:
    """Add the markers. *pg_version* is the default version of PostgreSQL."""
    quick = set(entries("quick.txt"))
    for item in items:
        given = item.callspec.params if hasattr(item, "callspec") else {}
        is_default = given.get("pg_version", pg_version) == pg_version
        for marker in added_markers(item.nodeid, is_default, quick, [own.name for own in item.iter_markers()]):
            item.add_marker(marker)
