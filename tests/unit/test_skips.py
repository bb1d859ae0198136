"""A run of the tests ends with the number of skips and one command. A second run can take up what it has skipped."""

import os
import subprocess
import sys
from pathlib import Path

from tests.support.packages import ROOT

TESTS = """
import pytest
from tests.support.tools import missing, require

def test_runs(): ...

@pytest.mark.parametrize("name", ["no such program", "nor this one"])
def test_lacks(name):
    require(name, "nothing")
"""


def pytest_in(place: Path, *words: str, **env: str) -> list[str]:
    (place / "test_some.py").write_text(TESTS)
    kept = {name: value for name, value in os.environ.items() if not name.startswith(("CI", "PYTEST_", "TEST_"))}
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-p", "xdist.plugin", "-p", "tests.support.skips", *words],
        cwd=place, env=kept | env | {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
    )  # fmt: skip
    return done.stdout.strip().splitlines()


def test_the_last_lines_name_the_command_of_ci_which_then_runs_the_rest(tmp_path: Path) -> None:
    listed = tmp_path / "skipped"
    *_, summary, count, command = pytest_in(tmp_path, "-n1", TEST_SKIPPED_TO=str(listed))
    assert "1 passed, 2 skipped" in summary
    assert count == "2 tests were skipped. This command installs what they need:"
    assert f" {command.strip()}\n" in (ROOT / ".ci/run").read_text()
    assert f"\n{command.split()[1]}:\n" in (ROOT / "Makefile").read_text()

    assert " 2 failed in " in pytest_in(tmp_path, "-n1", TEST_ONLY=str(listed), CI="true")[-1]
    listed.write_text("test_some.py::test_runs\n" + listed.read_text())
    assert " 2 failed" in pytest_in(tmp_path, "--last-failed", TEST_ONLY=str(listed), CI="true")[-1]


def test_a_listed_test_that_does_not_exist_is_not_passed_over(tmp_path: Path) -> None:
    (tmp_path / "listed").write_text("test_some.py\ntest_some.py::test_gone\n")
    said = "\n".join(pytest_in(tmp_path, TEST_ONLY=str(tmp_path / "listed")))
    assert "names tests that do not exist: test_some.py::test_gone" in said
