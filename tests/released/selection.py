"""Which test functions of a release are run, and why each of the others is not. This runs no test."""

import gc
import subprocess
import tarfile
from dataclasses import dataclass
from io import BytesIO

from tests.released.exceptions import EDITS, INTERNAL, NOT_RUN, expected_failures, of_release
from tests.released.names import ROOT
from tests.released.usage import Suite

LEAST_SHARE = 0.9
"""The share of the test functions without internal code that must run."""


@dataclass(frozen=True)
class Selection:
    """The ids of a release's test functions. Those that are left out come with their reasons."""

    release: str
    sources: dict[str, str]
    to_run: list[str]
    internal: dict[str, str]
    not_run: dict[str, str]

    @property
    def public_count(self) -> int:
        return len(self.to_run) + len(self.not_run)

    def wrong_entries(self) -> list[str]:
        """The entries of exceptions.py that the release's source does not confirm."""
        wrong = [
            f"{entry} matches no test that is run"
            for entry in expected_failures(self.release)
            if not any(test.startswith(entry.partition("[")[0]) for test in self.to_run)
        ]
        texts = {path: text for path, (_, text) in of_release(self.release, NOT_RUN).items()}
        for entry, text in (texts | of_release(self.release, INTERNAL)).items():
            files = [source for path, source in self.sources.items() if path.startswith(entry.partition("::")[0])]
            if not any(text in source for source in files):
                wrong.append(f"{entry} does not contain {text!r}")
        for path, pairs in of_release(self.release, EDITS).items():
            source = self.sources.get(path, "")
            wrong += [f"{path} does not contain {old!r} exactly once" for old in pairs[::2] if source.count(old) != 1]
        return wrong


def select(release: str, commit: str) -> Selection:
    archive = subprocess.run(["git", "archive", commit, "tests"], cwd=ROOT, stdout=subprocess.PIPE, check=True).stdout
    with tarfile.open(fileobj=BytesIO(archive)) as files:
        sources = {one.name: files.extractfile(one).read().decode() for one in files if one.name.endswith(".py")}
    found, places = Selection(release, sources, [], {}, {}), of_release(release, NOT_RUN)
    gc.disable()  # collections among a million syntax nodes would take half of the time
    try:
        uses_by_test = Suite(sources).internal_uses()
    finally:
        gc.enable()
    for test, uses in uses_by_test.items():
        if uses:
            found.internal[test] = f"it {uses[0]}"
        elif place := next(filter(test.startswith, places), None):
            found.not_run[test] = places[place][0]
        else:
            found.to_run.append(test)
    return found
