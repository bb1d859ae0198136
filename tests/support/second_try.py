"""The option `--second-try`, with which CI runs the tests that have failed once more.

A job or an event that is lost or repeated in one run of ten is a bug, and a second try would hide it. So the option is
an error if a test that looks for such bugs has failed.
"""

from typing import Final

import pytest

ONE_TRY: Final = ("tests/process/", "tests/faults/", "tests/outbox/")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--second-try", action="store_true", help="with --last-failed: refuse tests that get only one try")


def pytest_collection_finish(session: pytest.Session) -> None:
    if not session.config.getoption("second_try"):
        return
    if refused := [item.nodeid for item in session.items if item.nodeid.startswith(ONE_TRY)]:
        raise pytest.UsageError("these tests have failed, and get no second try:\n" + "\n".join(refused))
