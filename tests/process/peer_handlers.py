"""The handler of test_peers.py."""

import os
import time

from supervisor import Job, handler
from supervisor.service.worker.pacing.rule import RECENT_S
from tests.support.handlers import record


@handler("peers.compute")
def compute(job: Job, file: str) -> None:
    """Compute until *file* exists."""
    paced_until = time.monotonic() + 2 * RECENT_S
    while time.monotonic() < paced_until:
        sum(range(10_000))
    record(job, "past pacing")
    while not os.path.exists(file):
        sum(range(100_000))
