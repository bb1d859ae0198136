"""Other threads get the interpreter sooner while one job computes, unless the application has chosen an interval."""

import sys

import pytest

from supervisor.service.worker.pacing.thread_switching import ThreadSwitching


@pytest.mark.parametrize(
    ("before", "expected"), [(0.005, [0.0005, 0.005, 0.0005, 0.005]), (0.02, [0.02] * 4)], ids=["default", "chosen"]
)
def test_the_interval_follows_the_number_of_computing_jobs(before, expected):
    of_tests, switching, found = sys.getswitchinterval(), ThreadSwitching(), []
    sys.setswitchinterval(before)
    try:
        for computing in (1, 2, 1, 0):
            switching.adapt(computing)
            found.append(sys.getswitchinterval())
    finally:
        sys.setswitchinterval(of_tests)
    assert found == pytest.approx(expected, rel=0.01)
