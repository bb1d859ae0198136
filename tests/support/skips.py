"""Ends a run of the tests with how many were skipped, and with the command that installs what they need.

CI runs the suite in two parts. The first has no optional program, and writes the tests that it skips into the file
TEST_SKIPPED_TO. The second has them all, and runs the tests in the file TEST_ONLY.

Elsewhere: how a test is skipped (tools.py); how programs are hidden (scripts/bare.sh).
"""

import os
import re
from collections.abc import Generator
from pathlib import Path
from typing import Final

import pytest

REMEDY: Final = "make test-tools"


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Keep the tests of TEST_ONLY. Each of its lines is the id of a test, or the path of a file."""
    if not (file := os.environ.get("TEST_ONLY")) or config.getoption("lf", False):  # --last-failed has chosen already
        return
    wanted = set(Path(file).read_text().splitlines())
    names = {item: {item.nodeid, item.nodeid.partition("::")[0]} for item in items}
    if unknown := wanted.difference(*names.values()):
        raise pytest.UsageError(f"{file} names tests that do not exist: {', '.join(sorted(unknown))}")
    items[:] = [item for item in items if names[item] & wanted]


def pytest_collection_finish() -> None:
    os.environ.pop("TEST_ONLY", None)  # some tests run pytest themselves


@pytest.hookimpl(wrapper=True, tryfirst=True)  # around pytest's own summary, so that these lines are the last
def pytest_sessionfinish(session: pytest.Session) -> Generator[None]:
    yield
    terminal = session.config.pluginmanager.get_plugin("terminalreporter")
    if terminal is None or hasattr(session.config, "workerinput") or "PYTEST_CURRENT_TEST" in os.environ:
        return
    skipped = terminal.stats.get("skipped", [])
    if file := os.environ.get("TEST_SKIPPED_TO"):
        with Path(file).open("a") as listed:  # a second run, of the tests that have failed, adds to it
            listed.writelines(f"{report.nodeid}\n" for report in skipped)
    if not skipped:
        return
    as_root = sum(bool(re.search(r"\broot\b", report.longrepr[2])) for report in skipped)
    if as_root and os.geteuid():
        terminal.write_line(f"{as_root} of the skipped tests also need root.")
    count = "1 test was" if len(skipped) == 1 else f"{len(skipped)} tests were"
    terminal.write_line(f"{count} skipped. This command installs what they need:")
    terminal.write_line(f"    {REMEDY}")
