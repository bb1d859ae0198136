"""Runs each test that uses `sizes.within`, with the stated limits: `make time-limits`. Arguments go to pytest.

The tests first run side by side, because a limit that holds next to other tests also holds alone. Those that fail
then run alone, and that result counts.
"""

import gc
import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Mapping
from pathlib import Path

import pytest

from tests.support.service import ROOT
from tests.support.usage import Suite


def timed_tests(sources: Mapping[str, str]) -> list[str]:
    """The ids of the tests that use `within`, be it through a constant, a helper or a fixture."""
    return Suite(sources).tests_that_use("tests.support.sizes", "within")


def main() -> int:
    gc.disable()  # collections among a million syntax nodes would take half of the time
    tests = timed_tests({str(file.relative_to(ROOT)): file.read_text() for file in sorted(ROOT.glob("tests/**/*.py"))})
    with tempfile.TemporaryDirectory(prefix="time-limits-") as cache:
        command = [sys.executable, "-m", "pytest", "--one-version", "-o", f"cache_dir={cache}"]

        def run(*words: str) -> int:
            return subprocess.call([*command, *words], cwd=ROOT, env=os.environ | {"TEST_TIMED": "1"})

        code = run("-n", "3", "--dist", "loadfile", "--no-loadscope-reorder", *tests, *sys.argv[1:])
        if code != pytest.ExitCode.TESTS_FAILED:
            return code
        print("Running the failed tests alone.", flush=True)
        failed = json.loads(Path(cache, "v/cache/lastfailed").read_text())
        return run(*failed, *sys.argv[1:], "-n", "0")


if __name__ == "__main__":
    sys.exit(main())
