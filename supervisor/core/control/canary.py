"""Canary retries: retries dead jobs in growing rounds, and stops if too many fail again.

    first share --> wait for their first runs --> twice as many --> ... --> all
                          '-- more than one in ten failed: stop

The caller runs the operations and waits between them, so the command line and the dashboard can share this code. If the
caller's process exits, no more jobs are retried.

Always true: a round starts only when every job of the previous one has finished, has failed, or is waiting in a step.

Elsewhere: the statements (core/db/queries/job_commands.py); the callers (tools/cli/trial.py, dashboard/trials.py).
"""

import math
import time
from collections.abc import Sequence
from typing import Final, Literal

from supervisor.core.adapters.operation import Operation
from supervisor.core.control import paging
from supervisor.core.db.queries import job_commands as commands

POLL_INTERVAL_S: Final = 0.5
_MAX_FAILED_SHARE: Final = 0.1
_GROWTH_FACTOR: Final = 2
_STILL_S: Final = 10.0  # after this long without a finished run, the progress text suggests causes


class Canary:
    """A canary retry of the jobs *ids*.

    Attributes:
        state: running; done: all were retried; stopped: too many have failed again.
        retried: How many jobs were requeued.
        good, failed: How many of them have succeeded, or have failed again.
        left: How many were skipped, because they are no longer dead or another job holds their unique key.
    """

    def __init__(self, ids: Sequence[int], share: float) -> None:
        self.total = len(ids)
        self.state: Literal["running", "done", "stopped"] = "running"
        self.retried = self.good = self.failed = self.left = 0
        self._pending_ids = list(ids)
        self._round_size = max(1, math.ceil(len(ids) * share))
        self._round_ids: list[int] = []
        self._earlier_ids: list[int] = []
        self._last_progress_at = time.monotonic()
        self._earlier_counts = (0, 0)  # good and failed of the earlier rounds

    def advance(self, schema: str) -> Operation[None]:
        """Check the retried jobs, and retry the next ones if it is time."""
        if self._round_ids:
            good, failed = yield from commands.count_retry_outcomes(schema, self._round_ids)
            if sum(self._earlier_counts) + good + failed != self.good + self.failed:
                self._last_progress_at = time.monotonic()
            self.good, self.failed = self._earlier_counts[0] + good, self._earlier_counts[1] + failed
            if failed > _MAX_FAILED_SHARE * len(self._round_ids):
                self.state = "stopped"
                return
            if good + failed < len(self._round_ids):
                return
            # Jobs of earlier rounds that counted as good while they waited in a step may have failed since.
            _, earlier_failed = yield from commands.count_retry_outcomes(schema, self._earlier_ids)
            self.failed = max(earlier_failed, self._earlier_counts[1]) + failed
            self.good = self.retried - self.failed
            if self.failed > _MAX_FAILED_SHARE * self.retried:
                self.state = "stopped"
                return
            self._earlier_counts = self.good, self.failed
            self._earlier_ids += self._round_ids
            self._round_ids = []
            self._round_size *= _GROWTH_FACTOR
        if not self._pending_ids:
            self.state = "done"
            return
        next_ids, self._pending_ids = self._pending_ids[: self._round_size], self._pending_ids[self._round_size :]
        for ids in paging.split_ids(next_ids):
            requeued, _ = yield from commands.retry(schema, ids)
            self._round_ids += requeued
            self.retried += len(requeued)
            self.left += len(ids) - len(requeued)

    @property
    def text(self) -> str:
        """The progress, as text."""
        progress = f"{self.retried:,} of {self.total:,} retried: {self.good:,} succeeded, {self.failed:,} failed again"
        if self.left:
            progress += f", {self.left:,} skipped"
        if self.state == "stopped":
            dead = self.total - self.retried - self.left
            progress += f". Stopped: {dead:,} {'job stays' if dead == 1 else 'jobs stay'} dead"
        elif self._round_ids and time.monotonic() - self._last_progress_at >= _STILL_S:
            progress += (
                f". No run has finished for {_STILL_S:g} s. If that is unexpected, run `supervisor status` to see"
                " whether a dependency is unavailable, a queue is paused or workers are missing. A job that snoozes"
                " is counted only when it finishes"
            )
        return progress
