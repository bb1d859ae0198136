"""The service is timed as its peers are: from the first start of a handler to the last, in any process."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from bench.tools.starts import watched_starts

WORKER = """
import sys, time
from bench.tools.starts import mark_start

for at in sys.argv[1:]:
    time.monotonic_ns = lambda: int(at) * 10**9
    mark_start()
"""


def test_the_time_runs_from_the_first_start_in_one_worker_to_the_last_in_another():
    with watched_starts() as starts:
        for seconds in (["10", "11", "13"], ["12", "17"]):
            words = [sys.executable, "-c", WORKER, *seconds]
            subprocess.run(words, cwd=Path(__file__).parents[2], env=os.environ | starts.env, check=True)
        assert starts.seconds() == 7


def test_handlers_that_record_nothing_give_no_figure():
    with watched_starts() as starts, pytest.raises(RuntimeError, match="nothing was measured"):
        starts.seconds()
