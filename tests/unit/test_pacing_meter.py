"""A crowd of computing threads counts as busy, even if the few threads whose state is read all wait for their turn."""

import threading
import time
from unittest.mock import Mock

import pytest

from supervisor.core.runtime.platform import threads
from supervisor.service.worker.pacing.meter import InterpreterMeter


def compute(seconds):
    while time.thread_time() < seconds:
        pass


@pytest.mark.parametrize(("jobs", "turn_s", "is_busy"), [(20, 0.01, True), (20, 0, False), (4, 0.01, False)])
def test_other_threads_that_compute_during_the_readings_show_a_busy_interpreter(monkeypatch, jobs, turn_s, is_busy):
    def is_runnable(_):
        other = threading.Thread(target=compute, args=[turn_s])
        other.start()
        other.join()
        return False

    monkeypatch.setattr(threads, "has_clocks", lambda: True)
    monkeypatch.setattr(threads, "is_runnable", is_runnable)
    runs = [Mock(thread=number + 1, handler=None, outcome=None) for number in range(jobs)]

    assert InterpreterMeter().is_busy_with(runs, dict.fromkeys(runs, 0.01)) is is_busy
