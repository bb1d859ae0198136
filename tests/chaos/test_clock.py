"""A wrong wall clock changes nothing else in a process, or the chaos run would test another program."""

import os
import subprocess
import sys
import time

import pytest

from tests.support.faketime import FAKETIME, environment
from tests.support.tools import missing


@pytest.fixture
def clock(tmp_path):
    if not FAKETIME.exists():
        missing("libfaketime is missing: apt install faketime")
    return tmp_path / "clock"


@pytest.mark.parametrize("shift", [-3600, 3600])
def test_a_process_with_a_wrong_clock_can_sleep(clock, shift):
    clock.write_text(f"{shift:+}s")
    program = "import time; time.sleep(0.01); print(time.time())"

    before = time.time()
    printed = subprocess.check_output([sys.executable, "-c", program], env=os.environ | environment(clock), timeout=60)

    assert before <= float(printed) - shift <= time.time()


@pytest.mark.parametrize("error", ["-3600s", "+3600s", "+0 x0.8", "+0 x1.2"])
def test_a_process_with_a_wrong_clock_waits_for_a_lock_instead_of_spinning(clock, error):
    clock.write_text(error)
    program = """
import threading, time
until, waits = time.monotonic() + 0.5, 0
while time.monotonic() < until:
    threading.Event().wait(0.05)
    waits += 1
print(waits)
"""

    printed = subprocess.check_output([sys.executable, "-c", program], env=os.environ | environment(clock), timeout=60)

    assert 1 <= int(printed) <= 11
