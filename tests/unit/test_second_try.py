"""CI tries a failed test once more, unless it looks for lost or repeated jobs."""

import os
import subprocess
import sys

import pytest

from tests.support.service import ROOT

FLAKY = """
from pathlib import Path

def test_fails_once():
    tried = Path("tried")
    again = tried.exists()
    tried.touch()
    assert again
"""


@pytest.mark.parametrize(("directory", "forgiven"), [("dashboard", True), ("faults", False)])
def test_a_test_that_fails_once_is_forgiven_or_not_by_its_directory(tmp_path, directory, forgiven):
    for name, text in ((f"{directory}/test_flaky.py", FLAKY), ("process/test_sound.py", "def test_passes(): ...")):
        (file := tmp_path / "tests" / name).parent.mkdir(parents=True)
        file.write_text(text)
    env = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    env |= {"PYTHONPATH": str(ROOT / "tests/support"), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}

    def pytest_with(*words):
        command = [sys.executable, "-m", "pytest", "-p", "second_try", "--rootdir=.", *words]
        return subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, text=True)

    assert pytest_with().returncode == pytest.ExitCode.TESTS_FAILED
    second = pytest_with("--last-failed", "--second-try")
    assert second.returncode == (pytest.ExitCode.OK if forgiven else pytest.ExitCode.USAGE_ERROR), second.stdout
    assert forgiven or "tests/faults/test_flaky.py::test_fails_once" in second.stderr
