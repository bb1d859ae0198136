"""What has passed and failed for one state of the source. The files are in build/verify.

    TREE/PART.jsonl   a line for each result of the part or of one of its tests; a later line replaces an earlier one
    TREE/environment  the Python and the packages with which the results were obtained
    TREE/complete     the summary, once every part has passed or was skipped; scripts/release.py requires this file
    failures.json     what has failed and not passed since, on any tree

TREE is git's hash of the working tree, so committing the files does not change it.
"""

import importlib.metadata
import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterable
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Final, Literal, NamedTuple

WHOLE_PART: Final = ""
Outcome = Literal["passed", "failed", "skipped", "unfinished"]


class Result(NamedTuple):
    """*test* is the id of a test, or WHOLE_PART. *reason* says why it was skipped."""

    test: str
    outcome: Outcome
    seconds: float = 0.0
    reason: str = ""


def tree_hash(root: Path) -> str:
    """The hash that the tree of a commit of all files in *root* would have."""
    with tempfile.TemporaryDirectory() as directory:
        env = os.environ | {"GIT_INDEX_FILE": f"{directory}/index"}
        subprocess.run(["git", "read-tree", "HEAD"], cwd=root, env=env, check=True)
        subprocess.run(["git", "add", "--all"], cwd=root, env=env, check=True)
        return subprocess.check_output(["git", "write-tree"], cwd=root, env=env, text=True).strip()


@cache
def _environment() -> str:
    packages = sorted({f"{one.name}=={one.version}" for one in importlib.metadata.distributions()})
    return "\n".join([sys.version, *packages])


class PartRecord:
    """The results of one part."""

    def __init__(self, file: Path) -> None:
        self.file = file

    def begin_with(self, results: Iterable[Result]) -> None:
        """Write all of *results* or none, so that a kill cannot leave a pass without the failure that followed it."""
        new = self.file.with_suffix(".new")
        new.write_text("\n".join(map(json.dumps, results)))
        new.replace(self.file)

    def add(self, result: Result) -> None:
        with self.file.open("a") as lines:
            lines.write(f"\n{json.dumps(result)}")

    def history(self) -> list[Result]:
        results = []
        for line in self.file.read_text().splitlines() if self.file.exists() else ():
            with suppress(json.JSONDecodeError):  # a kill has cut it short, so that test runs again
                results.append(Result(*json.loads(line)))
        return results

    def latest(self, *outcomes: Outcome) -> dict[str, Result]:
        """The last result of each test and of the whole part, if it is one of *outcomes*."""
        last = {result.test: result for result in self.history()}
        return {test: result for test, result in last.items() if result.outcome in outcomes}

    def outcome(self) -> str:
        return next((result.outcome for result in reversed(self.history()) if result.test == WHOLE_PART), "not run")

    def seconds(self) -> float:
        return sum(result.seconds for result in self.history() if result.test == WHOLE_PART)

    def passed_when_repeated(self) -> set[str]:
        return {result.test for result in self.history() if result.outcome == "failed"} & self.latest("passed").keys()


class Record:
    """The results for the files that *root* has now."""

    def __init__(self, root: Path) -> None:
        self.tree = tree_hash(root)
        self.directory = root / "build/verify" / self.tree
        self.directory.mkdir(parents=True, exist_ok=True)
        self.complete = self.directory / "complete"
        self._failures = self.directory.with_name("failures.json")

    def of(self, part: str) -> PartRecord:
        return PartRecord(self.directory / f"{part}.jsonl")

    def note_environment(self) -> None:
        """If the results of this tree come from several environments, no other tree gets them."""
        file = self.directory / "environment"
        file.write_text(_environment() if not file.exists() or file.read_text() == _environment() else "several")

    def earlier(self, part: str) -> list[tuple[str, PartRecord]]:
        """The other trees that have results of *part* from this environment, the most recent first."""
        here = _environment()
        trees = (file.parent for file in self.directory.parent.glob("*/environment") if file.read_text() == here)
        files = (file for tree in trees if tree != self.directory and (file := tree / f"{part}.jsonl").exists())
        return [(file.parent.name, PartRecord(file)) for file in sorted(files, key=os.path.getmtime, reverse=True)]

    def last_failures(self, part: str) -> set[str]:
        record = self.of(part)
        if record.outcome() == "passed":
            return set()
        return {*self._remembered().get(part, ()), *record.latest("failed")} - record.latest("passed").keys()

    def remember_failures(self, part: str) -> None:
        """Keep the failures of *part* for the run after the next change."""
        new = self._failures.with_suffix(".new")
        new.write_text(json.dumps(self._remembered() | {part: sorted(self.last_failures(part))}))
        new.replace(self._failures)

    def _remembered(self) -> dict[str, list[str]]:
        return json.loads(self._failures.read_text()) if self._failures.exists() else {}
