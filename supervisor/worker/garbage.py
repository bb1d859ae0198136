"""Keeps large claims from starting Python's garbage collector.

The collector runs whenever there are some hundred objects more than at its last run. Each claim of hundreds of jobs
would start it several times, in vain: a job's objects are freed without it.

Always true: the application's own threshold is only added to, and it holds again when the backlog is gone.
"""

import gc
from typing import Final

_OBJECTS_PER_JOB: Final = 16  # a row, a job, a run, its key and its acknowledgement, of up to three claims at a time
_LARGE_CLAIM: Final = 50


class GarbageThreshold:
    """The threshold of the collector's youngest generation."""

    def __init__(self) -> None:
        self._own = self._set = gc.get_threshold()[0]

    def allow_for(self, jobs: int) -> None:
        """Leave room for the objects of claims of so many *jobs*."""
        now = gc.get_threshold()[0]
        if now != self._set:
            self._own = now
        self._set = self._own
        if self._own and jobs >= _LARGE_CLAIM:  # a threshold of 0 turns the collector off
            self._set += jobs * _OBJECTS_PER_JOB
        if self._set != now:
            gc.set_threshold(self._set)
