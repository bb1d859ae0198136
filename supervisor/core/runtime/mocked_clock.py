"""Notices that a test has set Python's clock with freezegun or time-machine, and remembers when jobs are due by it.

The database keeps its own time, and stores a `run_at` in its past as "now". So the test helpers could not tell from the
tables when the test expects a job to run.

Always true: nothing is remembered unless the clock is mocked.

Elsewhere: moving the jobs (service/inline/due_times.py).
"""

import datetime
import sys
from typing import Final

enqueued: Final[dict[tuple[str, int], float]] = {}
"""The due times of delayed jobs that no `drain` has seen yet, by schema and id."""


def now() -> float | None:
    """The time of the mocked clock in seconds since 1970, or None if it is not mocked."""
    escape_hatch = getattr(sys.modules.get("time_machine"), "escape_hatch", None)
    if datetime.datetime.__module__.startswith("freezegun") or (escape_hatch and escape_hatch.is_travelling()):
        return datetime.datetime.now(datetime.UTC).timestamp()
    return None


def note_enqueued(schema: str, job_id: int, run_at: datetime.datetime | None, delay_s: float | None) -> None:
    """Remember when a new job is due, or else forget the job of an earlier test that had its id."""
    if (run_at is not None or delay_s) and (clock := now()) is not None:
        enqueued[schema, job_id] = clock + (delay_s or 0) if run_at is None else max(clock, run_at.timestamp())
    else:
        enqueued.pop((schema, job_id), None)
