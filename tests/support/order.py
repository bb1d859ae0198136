"""Which tests run side by side, so that both processors are busy from the first test to the last.

Tests of services mostly wait, and tests of the database mostly compute. So the files of all directories are mixed.
"""

from collections import defaultdict
from pathlib import Path
from typing import Final

import pytest
from xdist.scheduler import LoadFileScheduling

TOGETHER: Final = ("tests/outbox/", "tests/dashboard/")
"""In the whole suite, one process runs each of these, so that the brokers and the browser start only once."""
LONG: Final = (
    *TOGETHER,
    "tests/chaos/test_chaos.py",
    "tests/process/test_drain.py",
    "tests/process/test_leases.py",
    "tests/faults/test_dead_node.py",
    "tests/deploy/test_compose.py",
    "tests/bench/",
    "tests/e2e/test_readme.py",
    "tests/django/test_releases.py",
)
SHORT: Final = "tests/unit/"


def mix(items: list[pytest.Item]) -> None:
    """Sort *items*: long files first, then each directory spread evenly, and short files for the gaps at the end."""
    directories: dict[Path, list[Path]] = defaultdict(list)
    for path in dict.fromkeys(item.path for item in items):
        directories[path.parent].append(path)
    share = {path: place / len(paths) for paths in directories.values() for place, path in enumerate(paths)}
    items.sort(key=lambda item: (not item.nodeid.startswith(LONG), item.nodeid.startswith(SHORT), share[item.path]))


class WholeSuite(LoadFileScheduling):
    """Gives out whole files, and the directories of TOGETHER as a whole."""

    def _split_scope(self, nodeid: str) -> str:
        return next(filter(nodeid.startswith, TOGETHER), None) or super()._split_scope(nodeid)
