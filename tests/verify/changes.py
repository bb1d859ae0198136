"""Keeps the results of an earlier tree that a small change cannot affect.

A change is small if it touches only pages, test files and benchmarks. It voids the tests that may read one of these
files (readers.py), and the commands that say so in parts.py. After any other change, no earlier result counts.
"""

import re
import subprocess
from collections.abc import Sequence
from functools import cache
from pathlib import Path
from typing import Final

from tests.verify.parts import Command, Part
from tests.verify.readers import Readers, matches, sources_of
from tests.verify.record import WHOLE_PART, PartRecord, Record, Result
from tests.verify.voided import Voided, function_of

_SMALL: Final = re.compile(
    r"[A-Z]+\.md | tests/README\.md | docs/.+\.md | tests/(?!support/)(.+/)?test_\w+\.py | bench/(?!tools/|__init__).+",
    re.VERBOSE,
)
SHARED_SECTIONS: Final = {"docs/reference/roles.md": "Commands"}
"""The parts of pages that count as shared test code. tests/support/logins.py reads this one for each command."""


def keep_results(root: Path, record: Record, parts: Sequence[Part]) -> None:
    """Give each part that has no results in *record* those of its last run that still count."""

    @cache
    def changes_since(tree: str) -> tuple[str, ...] | None:
        return small_changes(root, tree, record.tree)

    @cache
    def readers() -> Readers:
        return Readers(sources_of(root))

    for part in parts:
        if record.of(part.name).file.exists():
            continue
        record.of(part.name).voided_file.unlink(missing_ok=True)  # a kill may have left it
        for tree, earlier in record.earlier(part.name):
            if (changed := changes_since(tree)) is not None:
                _keep(root, part, earlier, record.of(part.name), changed, readers())
                break


def small_changes(root: Path, earlier: str, later: str) -> tuple[str, ...] | None:
    """The files in which two trees differ. None if the change is not small, or if git has lost the earlier tree."""
    listed = _git(root, "diff-tree", "-r", "-z", "--name-only", "--no-renames", earlier, later)
    if listed is None:
        return None
    changed = tuple(filter(None, listed.split("\0")))
    for page in SHARED_SECTIONS.keys() & changed:
        texts = (_git(root, "show", f"{tree}:{page}") or "" for tree in (earlier, later))
        if len({text.partition(f"\n## {SHARED_SECTIONS[page]}\n")[2].partition("\n## ")[0] for text in texts}) > 1:
            return None
    return changed if all(map(_SMALL.fullmatch, changed)) else None


def _keep(root: Path, part: Part, old: PartRecord, new: PartRecord, changed: Sequence[str], readers: Readers) -> None:
    before = Voided([], []) if old.outcome() == "passed" else old.voided()
    if isinstance(part, Command) and (before is None or _any_matches(changed, part.reads)):
        return
    voided = readers.of(changed)
    valid, results = readers.tests - voided, [result for result in old.history() if result.test != WHOLE_PART]
    # The results of a command only say what it has skipped.
    kept = [result for result in results if isinstance(part, Command) or function_of(result.test) in valid]
    if before is not None:
        lost = {function_of(result.test) for result in {*results} - {*kept}}
        # A test that was skipped has no earlier pass to build on, as if its file had changed.
        skipped = {test.partition("::")[0] for test in old.latest("skipped") if function_of(test) in lost}
        due = Voided(sorted({*before.changed, *changed, *skipped}), sorted({*before.tests, *voided, *lost}))
        if _has_work(root, part, due):
            due.write(new.voided_file)
            kept.append(Result(WHOLE_PART, "unfinished"))
        else:
            kept.append(Result(WHOLE_PART, "passed"))
        if WHOLE_PART in old.passed_when_repeated():
            kept.insert(0, Result(WHOLE_PART, "failed"))
    new.begin_with(kept)


def _has_work(root: Path, part: Part, due: Voided) -> bool:
    if not isinstance(part, Command):
        return any(test.startswith(part.paths or "tests/") for test in due.tests)
    listed = [path for file in part.lists for path in re.findall(r"\btests/[\w/.]*", (root / file).read_text())]
    return any(test.startswith((*part.tests, *listed)) for test in due.tests)


def _any_matches(files: Sequence[str], patterns: Sequence[str]) -> bool:
    return any(matches(file, pattern) for file in files for pattern in patterns)


def _git(root: Path, *words: str) -> str | None:
    done = subprocess.run(["git", *words], cwd=root, capture_output=True, text=True, check=False)
    return done.stdout if done.returncode == 0 else None
