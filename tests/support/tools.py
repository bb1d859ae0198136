"""Programs that some tests need and that are not brought along.

In CI a missing one fails the test: nothing is skipped there. Elsewhere the test is skipped with what to
install, so that a fresh clone can be tried without being root.

Elsewhere: the last lines of a run (skips.py); the programs to install (scripts/test-tools.sh).
"""

import os
import shutil
from typing import NoReturn

import pytest


def missing(what: str) -> NoReturn:
    """A tool is not there; *what* names it and how to get it."""
    if os.environ.get("CI"):
        pytest.fail(what)
    pytest.skip(f"{what} (in CI this fails)")


def require(name: str, package: str) -> None:
    """The program *name* must be on the path; *package* is the Debian package that has it."""
    if shutil.which(name) is None:
        missing(f"{name} is missing: apt install {package}")
