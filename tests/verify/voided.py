"""A pytest plugin that leaves out the tests whose results still count. The variable TEST_VOIDED turns it on.

`make verify` sets that variable for a part that has passed before a small change. It names a file with a `Voided`.
So a script that runs pytest, such as scripts/lowest.sh, needs no way of its own to run fewer tests.
"""

import json
import os
from pathlib import Path
from typing import Final, NamedTuple, Self

import pytest

VARIABLE: Final = "TEST_VOIDED"


class Voided(NamedTuple):
    """The files that have *changed* since a part passed, and the ids of the test functions that may read them."""

    changed: list[str]
    tests: list[str]

    @classmethod
    def read(cls, file: Path) -> Self:
        return cls(*json.loads(file.read_text()))

    def write(self, file: Path) -> None:
        file.write_text(json.dumps(self))


_FILE: Final = os.environ.get(VARIABLE, "")
GIVEN: Final = Voided.read(Path(_FILE)) if _FILE else None
_FUNCTIONS: Final = frozenset(GIVEN.tests if GIVEN else ())
_FILES: Final = frozenset(test.partition("::")[0] for test in _FUNCTIONS)


def function_of(test_id: str) -> str:
    """The id of the function or the class at the top of the test's file."""
    return "::".join(test_id.partition("[")[0].split("::")[:2])


def is_due(test_id: str) -> bool:
    return GIVEN is None or function_of(test_id) in _FUNCTIONS


def for_inner_run() -> dict[str, str]:
    """The variables for a test that runs other tests of this suite. If code has changed, it must run all of them."""
    return {VARIABLE: _FILE} if GIVEN and all(file.endswith(".md") for file in GIVEN.changed) else {}


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    if GIVEN and collection_path.match("test_*.py"):
        return collection_path.relative_to(config.rootpath).as_posix() not in _FILES or None
    return None


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    items[:] = [item for item in items if is_due(item.nodeid)]


def pytest_collection_finish() -> None:
    os.environ.pop(VARIABLE, None)  # some tests run pytest themselves


def pytest_sessionfinish(session: pytest.Session) -> None:
    if GIVEN and session.exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED:
        session.exitstatus = pytest.ExitCode.OK
