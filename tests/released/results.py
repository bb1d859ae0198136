"""The results of a release's tests, and what they mean. Each mode has a file with a line of JSON for each case.

upgraded   the release has created the database, and this code has migrated it
new        this code has created the database, or the test needs none
setting    like `new`, with SUPERVISOR_AS_RELEASE, as docs/upgrades.md advises. Only for cases that fail without it
"""

import json
from collections.abc import Collection
from pathlib import Path

from tests.released.exceptions import expected_failures, matches
from tests.released.plugin import function_of

MODES = ("upgraded", "new", "setting")


class Results:
    """The files in *directory*. A later result of a case replaces an earlier one."""

    def __init__(self, release: str, directory: Path) -> None:
        self._expected = expected_failures(release)
        self.directory = directory

    def file(self, mode: str) -> Path:
        return self.directory / f"{mode}.jsonl"

    def cases(self, mode: str, *outcomes: str) -> set[str]:
        """The ids of the cases whose last outcome in *mode* is one of *outcomes*."""
        last = dict(self._history(mode))
        return {case for case, outcome in last.items() if outcome in outcomes}

    def unexpected(self, mode: str) -> set[str]:
        """The cases that have failed in *mode* although exceptions.py does not list them, or whose fixtures have."""
        failed = {case for case in self.cases(mode, "failed") if not any(matches(one, case) for one in self._expected)}
        return failed | self.cases(mode, "error")

    def open_failures(self, mode: str) -> set[str]:
        """Those of the unexpected failures that the setting does not explain."""
        return self.unexpected(mode) - (self.cases("setting", "passed") if mode == "new" else set())

    def settled(self, mode: str) -> set[str]:
        """The cases that need not run again in *mode*."""
        return self.cases(mode, "passed", "failed") - self.open_failures(mode)

    def unsteady(self, mode: str) -> set[str]:
        """The cases that have passed in *mode* after they had failed."""
        return {case for case, outcome in self._history(mode) if outcome in ("failed", "error")} & self.cases(
            mode, "passed"
        )

    def functions_run(self) -> set[str]:
        """The test functions of which at least one case was not skipped."""
        return {function_of(case) for mode in MODES for case in self.cases(mode, "passed", "failed")}

    def needless_entries(self, functions: Collection[str]) -> list[str]:
        """The entries for *functions* under which no case has failed or was skipped."""
        not_passed = {case for mode in MODES for case in self.cases(mode, "failed", "error", "skipped")}
        return [
            entry
            for entry in self._expected
            if any(one.startswith(function_of(entry)) for one in functions)
            and not any(matches(entry, case) for case in not_passed)
        ]

    def _history(self, mode: str) -> list[tuple[str, str]]:
        lines = self.file(mode).read_text().splitlines() if self.file(mode).exists() else []
        return [(result["id"], result["outcome"]) for result in map(json.loads, lines)]
