"""The results of a release's tests, and what they mean. The file has a line of JSON for each case."""

import json
from collections.abc import Collection
from pathlib import Path
from typing import Any

from tests.released.exceptions import expected_failures, matches
from tests.released.plugin import function_of


class Results:
    """The results in *directory*. A later result of a case replaces an earlier one."""

    def __init__(self, release: str, directory: Path) -> None:
        self._expected = expected_failures(release)
        self.directory = directory
        self.file = directory / "results.jsonl"

    def cases(self, *outcomes: str) -> set[str]:
        """The ids of the cases whose last outcome is one of *outcomes*."""
        last = {result["id"]: result["outcome"] for result in self._history()}
        return {case for case, outcome in last.items() if outcome in outcomes}

    def unexpected(self) -> set[str]:
        """The cases that have failed although exceptions.py does not list them, or whose fixtures have."""
        failed = self.cases("failed")
        listed = {case for case in failed if any(matches(one, case) for one in self._expected)}
        return (failed - listed) | self.cases("error")

    def unsteady(self) -> set[str]:
        """The cases that have passed after they had failed."""
        failed = {result["id"] for result in self._history() if result["outcome"] in ("failed", "error")}
        return failed & self.cases("passed")

    def needless_entries(self, functions: Collection[str]) -> list[str]:
        """The entries for *functions* under which no case has failed or was skipped."""
        not_passed = self.cases("failed", "error", "skipped")
        return [
            entry
            for entry in self._expected
            if any(one.startswith(function_of(entry)) for one in functions)
            and not any(matches(entry, case) for case in not_passed)
        ]

    def _history(self) -> list[dict[str, Any]]:
        lines = self.file.read_text().splitlines() if self.file.exists() else []
        return list(map(json.loads, lines))
