"""The results of a release's tests, and what they mean. Each mode has a file with a line of JSON for each case.

upgraded   the release has created the test's database, and this code has migrated it
setting    the same with SUPERVISOR_AS_RELEASE, which docs/legacy.md advises for code without a database and for new
           databases. Only for cases that fail without it, and it excuses none that has used the upgraded database
"""

import json
from collections.abc import Collection
from pathlib import Path
from typing import Any

from tests.released.exceptions import expected_failures, matches
from tests.released.plugin import function_of

MODES = ("upgraded", "setting")


class Results:
    """The files in *directory*. A later result of a case replaces an earlier one."""

    def __init__(self, release: str, directory: Path) -> None:
        self._expected = expected_failures(release)
        self.directory = directory

    def file(self, mode: str) -> Path:
        return self.directory / f"{mode}.jsonl"

    def cases(self, mode: str, *outcomes: str) -> set[str]:
        """The ids of the cases whose last outcome in *mode* is one of *outcomes*."""
        last = {result["id"]: result["outcome"] for result in self._history(mode)}
        return {case for case, outcome in last.items() if outcome in outcomes}

    def unexpected(self) -> set[str]:
        """The cases that have failed although exceptions.py does not list them, or whose fixtures have."""
        failed = self.cases("upgraded", "failed")
        listed = {case for case in failed if any(matches(one, case) for one in self._expected)}
        return (failed - listed) | self.cases("upgraded", "error")

    def open_failures(self) -> set[str]:
        """Those of the unexpected failures that the setting does not explain."""
        upgraded = {result["id"] for result in self._history("setting") if result["upgraded"]}
        return self.unexpected() - (self.cases("setting", "passed") - upgraded)

    def unsteady(self) -> set[str]:
        """The cases that have passed after they had failed."""
        failed = {result["id"] for result in self._history("upgraded") if result["outcome"] in ("failed", "error")}
        return failed & self.cases("upgraded", "passed")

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

    def _history(self, mode: str) -> list[dict[str, Any]]:
        lines = self.file(mode).read_text().splitlines() if self.file(mode).exists() else []
        return list(map(json.loads, lines))
