"""The protocol between the parent, the workers and the companion process.

    parent -> companion    the byte DRAINING when the shutdown begins, and DRAINED when all workers have exited
    companion -> parent    a line every REPORT_INTERVAL_S: empty during the start, then `Companion.beat_problem` as JSON
    worker -> parent       the message CompanionWanted

Two files in the supervisor's directory let workers wait for the companion. Each wait has a time limit.

Elsewhere: the process (service/worker/lifecycle/celery_companion.py); who starts it
(service/parent/workers/processes/celery_companion.py).
"""

from typing import Final

DRAINING: Final = b"d"
DRAINED: Final = b"s"
REPORT_INTERVAL_S: Final = 2.0
READY_FILE_NAME: Final = "companion-ready"
"""Workers take their first job when this file exists."""
DRAINING_FILE_NAME: Final = "companion-draining"
"""This file exists from the start of a shutdown until the companion has announced it."""
READY_TIMEOUT_S: Final = 10.0
"""How long the first jobs and beat wait for the companion's start."""
