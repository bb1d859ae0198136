"""Keeps the results of an earlier tree after a small change: one that touches only pages, test files, benchmarks
and areas.

    a page        repeats tests/manual and the README's example
    a test file   repeats that file
    a benchmark   repeats tests/bench
    an area       repeats its tests, the tests and commands that use it, tests/manual and the tests of `make test`

Each also repeats the lint, the types and the site. CI runs the other tests that read pages, for every commit. After any
other change, no earlier result counts.
"""

import re
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from tests.support.selection import entries
from tests.verify.areas import AREAS, Area
from tests.verify.parts import Command, Part
from tests.verify.record import WHOLE_PART, Record, Result
from tests.verify.users import Sources

# The charts belong to the page of the benchmarks. logins.py reads roles.md.
_PAGE: Final = re.compile(r"[A-Z]+\.md|tests/README\.md|docs/(?!reference/roles\.md).+\.(md|svg)")
_TEST: Final = re.compile(r"tests/(?!support/)(.+/)?test_\w+\.py")
_BENCHMARK: Final = re.compile(r"bench/(?!tools/|__init__).+")


def keep_results(root: Path, record: Record, parts: Sequence[Part]) -> None:
    """Give each part that has no results in *record* those of its last run that still count."""
    sources = Sources(root)
    for part in parts:
        if record.of(part.name).file.exists() or (isinstance(part, Command) and part.is_always_repeated):
            continue
        for tree, earlier in record.earlier(part.name):
            if (changed := small_changes(root, tree, record.tree)) is None:
                continue
            repeated, kept = what_to_repeat(sources, changed), earlier.history()
            if isinstance(part, Command):
                if part.command in repeated:
                    break
            else:
                kept = [result for result in kept if not result.test.startswith(repeated)]
                kept.append(Result(WHOLE_PART, "unfinished"))  # the suite looks for tests without a result
            record.of(part.name).begin_with(kept)
            break


def small_changes(root: Path, earlier: str, later: str) -> tuple[str, ...] | None:
    """The files in which two trees differ. None if the change is not small, or if git has lost the earlier tree."""
    command = ["git", "diff-tree", "-r", "-z", "--name-only", "--no-renames", earlier, later]
    done = subprocess.run(command, cwd=root, capture_output=True, text=True, check=False)
    changed = tuple(filter(None, done.stdout.split("\0")))
    is_small = all(_tests_of(file) or _area_of(file) for file in changed)
    return changed if done.returncode == 0 and is_small else None


def what_to_repeat(sources: Sources, changed: Sequence[str]) -> tuple[str, ...]:
    """The commands, and the beginnings of the ids of the tests, whose results a small change makes stale."""
    repeated = {test for file in changed for test in _tests_of(file)}
    for area in filter(None, {_area_of(file) for file in changed if not _tests_of(file)}):
        repeated |= {*sources.users(area), *entries("quick.txt"), "tests/manual/"}
    return tuple(sorted(repeated))


def _tests_of(file: str) -> tuple[str, ...]:
    """The tests of a page, a test file or a benchmark."""
    if _PAGE.fullmatch(file):
        return "tests/manual/", "tests/e2e/test_readme.py"
    if _TEST.fullmatch(file):
        return (file,)
    return ("tests/bench/",) if _BENCHMARK.fullmatch(file) else ()


def _area_of(file: str) -> Area | None:
    return next((area for area in AREAS if area.contains(file)), None)
