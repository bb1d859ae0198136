"""Measures the memory of an isolated run, and the growth of a process that is reused.

    counts           what the process allocates; its subprocesses; writable shared memory that the run attaches
    does not count   mapped files; what a forked subprocess still shares with the process; the pages of preloaded data
                     that the kernel copies for it, because merely reading Python objects changes their reference counts

Only the first item is cheap to read. The others are as of the last `survey`.

Elsewhere: killing a run that exceeds its limit (run_memory.py).
"""

import time
from collections.abc import Sequence
from typing import Final

from supervisor.core.runtime.platform.process_memory import (
    Segment,
    anonymous_bytes,
    inherited_bytes,
    private_bytes,
    shared_bytes,
    shared_segments,
)

SURVEY_EVERY_S: Final = 0.25


class MemoryMeter:
    """The memory of the worker with this *pid*."""

    def __init__(self, pid: int) -> None:
        self._pid = pid
        self.limit_mb: int | None = None
        """The `max_memory_mb` of the present run. None between runs."""
        self._subprocesses: dict[int, int] = {}  # with the anonymous bytes that each shares with others
        self._first_inherited_bytes: int | None = None
        self.copied_bytes = 0
        """How much of the memory that it shared with the fork server has been copied since its first run began."""
        self._segments: frozenset[Segment] = frozenset()
        self._hook_segments: frozenset[Segment] | None = None  # attached before the first run
        self._earlier_segments: frozenset[Segment] = frozenset()
        self._run_shared_bytes = 0  # in the segments of the present run
        self._earlier_shared_bytes = 0
        self._surveyed_at = float("-inf")
        self._bytes_at_first_run: int | None = None
        self._bytes_before_run = 0
        self._is_baseline_stale = False

    def begin_run(self, limit_mb: int | None) -> None:
        """Count from now on."""
        self.limit_mb = limit_mb
        if limit_mb is not None:
            # A survey for each of many short runs would cost more than the runs.
            self._is_baseline_stale = time.monotonic() - self._surveyed_at < SURVEY_EVERY_S
            if not self._is_baseline_stale:
                self.survey(list(self._subprocesses))
            self._earlier_segments = self._segments
            self._earlier_shared_bytes += self._run_shared_bytes
            self._run_shared_bytes = 0
            self._bytes_before_run = self._total_bytes()
            if self._bytes_at_first_run is None:
                self._bytes_at_first_run = self._bytes_before_run

    def end_run(self) -> None:
        """Stop counting, and release the reservation."""
        self.limit_mb = None

    def survey(self, subprocesses: Sequence[int]) -> None:
        """Read the figures that take longer."""
        inherited, previous_shared = inherited_bytes(self._pid), self._run_shared_bytes
        if self._first_inherited_bytes is None:
            self._first_inherited_bytes = inherited
        attached = shared_segments(self._pid)
        if self._hook_segments is None:
            self._hook_segments = attached
        self._segments = attached - self._hook_segments
        self._run_shared_bytes = shared_bytes(self._pid, self._segments - self._earlier_segments)
        self._earlier_shared_bytes = shared_bytes(self._pid, self._segments & self._earlier_segments)
        # An exiting process has no memory.
        self.copied_bytes = self._first_inherited_bytes - inherited if inherited else 0
        if self._is_baseline_stale:  # the previous run may have caused the difference
            self._bytes_before_run += self._run_shared_bytes - previous_shared
        self._subprocesses = {pid: -private_bytes(pid) + anonymous_bytes(pid) for pid in subprocesses}
        self._surveyed_at, self._is_baseline_stale = time.monotonic(), False

    def used_bytes(self) -> int:
        """By how much the memory has grown during the present run."""
        return self._total_bytes() - self._bytes_before_run

    def unused_bytes(self) -> int:
        """How much more the present run may use. 0 if it has no limit."""
        return 0 if self.limit_mb is None else max(0, self.limit_mb * 2**20 - self.used_bytes())

    def has_leaked_past_limit(self) -> bool:
        """Whether all runs together have left more behind than one of them may use."""
        if self.limit_mb is None:
            return False
        return (
            self._total_bytes() + self._earlier_shared_bytes - (self._bytes_at_first_run or 0) > self.limit_mb * 2**20
        )

    def _total_bytes(self) -> int:
        subprocess_bytes = sum(max(0, anonymous_bytes(pid) - shared) for pid, shared in self._subprocesses.items())
        return anonymous_bytes(self._pid) + self._run_shared_bytes + subprocess_bytes
