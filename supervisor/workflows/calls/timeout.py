"""Implements `job.timeout`, which keeps counting while the job waits without a worker.

Always true: the block raises TimeoutError only if one of its calls was interrupted, so leaving the block needs no
journal event.

Elsewhere: which call is interrupted (branches/interruptions.py); detecting expiry (branches/waits.py).
"""

import asyncio
from functools import partial

from supervisor.workflows.branches.interruptions import Interrupted, Interruption, Interruptions
from supervisor.workflows.branches.tree import Branch
from supervisor.workflows.calls.spawn import SpawnedBranches
from supervisor.workflows.journal.call import Timer
from supervisor.workflows.journal.wordings import timeout_text


class _BlockTimer(Timer):
    interruption: Interruption | None = None

    def __init__(self, branch: Branch, for_s: float, interruptions: Interruptions) -> None:
        super().__init__(branch, for_s)
        self._interruptions = interruptions
        self._landed_before = interruptions.count_delivered(branch)

    def fire(self) -> None:
        """Interrupt its branch."""
        self.interruption = self._interruptions.add(self.branch)

    def close(self) -> bool:
        """Close the timeout. Return whether it interrupted its block, and nothing enclosing the block did."""
        if self.interruption is None:
            return False
        self._interruptions.remove(self.interruption)
        return (
            self.interruption.was_delivered and self._interruptions.count_delivered(self.branch) <= self._landed_before
        )


class TimeoutBlock:
    """See `Job.timeout`. *use* numbers the timeouts for *item*."""

    _limit: _BlockTimer | None = None

    def __init__(self, spawns: SpawnedBranches, seconds: float, item: int | str | None, use: int) -> None:
        self._item = item, use
        self._spawns = spawns
        self._steps = spawns.steps
        self._seconds = seconds
        self._spawned_before = 0

    def __enter__(self) -> None:
        if self._limit is not None:
            self._steps.refuse("timeout", "the same timeout was entered twice. Call job.timeout() again for each block")
        self._steps.call_on_conductor_loop(partial(self._begin, self._steps.branch_for("timeout")))

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        if (timeout_error := self._steps.call_on_conductor_loop(partial(self._end, error))) is not None:
            raise timeout_error from error

    async def __aenter__(self) -> None:
        self.__enter__()

    async def __aexit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        self.__exit__(kind, error, trace)

    def _begin(self, branch: Branch) -> None:
        conductor = self._steps.conductor
        self._limit = _BlockTimer(branch, self._seconds, conductor.pending.interruptions)
        self._limit.item, self._limit.use_number = self._item
        self._spawned_before = len(self._spawns.all)
        conductor.post(self._limit)

    def _end(self, error: BaseException | None) -> TimeoutError | None:
        conductor, limit = self._steps.conductor, self._limit
        assert limit is not None
        conductor.cancel(limit)
        if not limit.close() or conductor.unwinding.begun or self._steps.run.stop_reason is not None:
            return None
        self._spawns.cancel_children(limit.branch, self._spawned_before)
        if not isinstance(error, asyncio.CancelledError | Interrupted):
            return None
        conductor.journal.has_release_dependent_error = True
        timeout_error = limit.error = TimeoutError(timeout_text(self._seconds, limit.step))
        return timeout_error
