"""Which test functions of a release are run, and why each of the others is not. This runs no test."""

import gc
import re
import subprocess
import tarfile
from dataclasses import dataclass, field
from io import BytesIO

from supervisor.settings import Settings
from tests.released import rewordings
from tests.released.exceptions import EDITS, INTERNAL, NOT_RUN, expected_failures, of_release
from tests.released.fingerprints import Fingerprint, fingerprints_of
from tests.released.names import ROOT
from tests.released.usage import Suite
from tests.upgrade.releases import COMMITS

RELEASES = [*COMMITS][:-3:-1]
"""The releases whose suites are run, the last one first."""
_EXAMPLES = (("tests.support.pages", "examples"), ("tests.manual.test_blocks", "Desk"))
"""The definitions through which tests run the code blocks of the manual."""
_EXAMPLE_FILES = ("tests/e2e/test_examples.py", "tests/e2e/test_handlers.py", "tests/e2e/test_tutorial.py")
_NAMES = "|".join(name.replace("_", "[_-]") for name in Settings.model_fields)
_SETTING = re.compile(rf"""(?:SUPERVISOR_\w+|--(?:{_NAMES})\b|\b(?:{_NAMES})(?:=|["'][]:]))\W*[\w.]*""")
"""A setting with its value: as a variable, a flag, a keyword or a key."""


@dataclass(frozen=True)
class Selection:
    """The ids of a release's test functions. Those that are left out come with their reasons."""

    release: str
    sources: dict[str, str]
    to_run: list[str]
    internal: dict[str, str]
    not_run: dict[str, str]
    fingerprints: dict[str, Fingerprint]
    examples: set[str] = field(default_factory=set)

    @property
    def public_count(self) -> int:
        return len(self.to_run) + len(self.not_run)

    def wrong_entries(self) -> list[str]:
        """The entries of exceptions.py that the release's source does not confirm, and edits of settings."""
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
            for old, new in zip(pairs[::2], pairs[1::2], strict=True):
                if _SETTING.findall(source) != _SETTING.findall(source.replace(old, new)):
                    wrong.append(f"the edit of {old!r} in {path} changes a setting")
        return wrong


def select(release: str, commit: str, *, with_fingerprints: bool = True) -> Selection:
    archive = subprocess.run(["git", "archive", commit, "tests"], cwd=ROOT, stdout=subprocess.PIPE, check=True).stdout
    with tarfile.open(fileobj=BytesIO(archive)) as files:
        sources = {one.name: files.extractfile(one).read().decode() for one in files if one.name.endswith(".py")}
    gc.disable()  # collections among a million syntax nodes would take half of the time
    try:
        new_wording = rewordings.listed()
        suite = Suite({path: rewordings.reworded(text, new_wording) for path, text in sources.items()})
        uses_by_test, fingerprints = suite.internal_uses(), fingerprints_of(suite) if with_fingerprints else {}
    finally:
        gc.enable()
    found, places = Selection(release, sources, [], {}, {}, fingerprints), of_release(release, NOT_RUN)
    found.examples.update(*(suite.tests_that_use(*definition) for definition in _EXAMPLES))
    found.examples.update(test for test in fingerprints if test.startswith(_EXAMPLE_FILES))
    for test, uses in uses_by_test.items():
        if uses:
            found.internal[test] = f"it {uses[0]}"
        elif place := next(filter(test.startswith, places), None):
            found.not_run[test] = places[place][0]
        else:
            found.to_run.append(test)
    return found


def of_this_tree() -> list[Fingerprint]:
    """The fingerprints of today's test functions."""
    sources = {str(file.relative_to(ROOT)): file.read_text() for file in (ROOT / "tests").rglob("*.py")}
    return list(fingerprints_of(Suite(sources)).values())
