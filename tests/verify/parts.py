"""The parts of `make verify`, in their order."""

import shutil
from collections.abc import Collection
from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True)
class Command:
    """A part that passes or fails as a whole. It is skipped unless one of the programs in *needs* is installed.

    After a small change (changes.py), it runs again only if it uses a changed area or *is_always_repeated*.
    """

    name: str
    command: str
    needs: tuple[str, ...] = ()
    is_always_repeated: bool = False

    @property
    def reason_to_skip(self) -> str | None:
        return f"it needs {' or '.join(self.needs)}" if self.needs and not any(map(shutil.which, self.needs)) else None


@dataclass(frozen=True)
class Suite:
    """The tests that `suite_of` gives this name. Each has its own result, so the part can resume in the middle."""

    name: str
    processes: int
    paths: tuple[str, ...] = ()
    split_files: bool = False


Part = Command | Suite

PARTS: Final[tuple[Part, ...]] = (
    Command("checks", "make lint site", is_always_repeated=True),
    Command("types", "make types", is_always_repeated=True),
    Command("demo", "make demo"),
    Suite("tests", 6),
    Suite("contract", 3, ("tests/contract",), split_files=True),
    Suite("upgrades", 3, ("tests/upgrade",)),
    Command("forms", "make forms"),
    Command("time-limits", "make time-limits"),
    # Without a path, conftest.py would schedule the tests by file, and two files take nearly all of the time.
    Suite("other-versions", 4, ("tests",), split_files=True),
    Command("lowest", "make lowest"),
    Command("portable", "make portable"),
    Suite("deployment", 2),
    Command("debezium", "make debezium", ("javac",)),
)

LONG_RUNS: Final = {
    "celery": "downloads and runs Celery's own tests",
    "celery-apps": "downloads and installs seven applications",
    "citus": "needs three Citus servers",
    "neighbours": "installs each library; a sample is in the tests",
    "chaos": "takes an hour; a short run is in the tests",
    "kubernetes": "needs a cluster",
}
"""The make targets that `make verify` leaves out, with the reasons."""


def suite_of(test_id: str, markers: Collection[str]) -> str:
    """The name of the one suite to which a test belongs."""
    if "deployment" in markers:
        return "deployment"
    if "other_versions" in markers:
        return "other-versions"
    directory = "/".join(test_id.split("/")[:2])
    return next((part.name for part in PARTS if isinstance(part, Suite) and directory in part.paths), "tests")
