"""What a run has still to store about its calls. Only the latest state of each is sent.

Elsewhere: when that is sent (conductor.py); sending it (store.py).
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from supervisor.db.queries.steps import StepNote

if TYPE_CHECKING:
    from supervisor.worker.durable.call import Call
    from supervisor.worker.durable.store import Store
    from supervisor.worker.run import Run


class Notes:
    """The calls whose `step` differs from what is stored. True if one of them cannot wait."""

    def __init__(self, run: Run, store: Store) -> None:
        self._run = run
        self._store = store
        self._calls: dict[Call, None] = {}
        self._urgent = False

    def __bool__(self) -> bool:
        return self._urgent

    @property
    def empty(self) -> bool:
        """Whether all is stored."""
        return not self._calls

    def add(self, call: Call) -> None:
        """Store *call* with the next `flush`. One that only orders events can wait until a step follows from it."""
        call.has_row = True
        self._calls[call] = None
        self._urgent = self._urgent or call.is_action or call.cancelled_at is not None

    def of(self, call: Call) -> StepNote:
        """The note about *call*. The end of a try is in one note only."""
        job, step = self._run.job, call.stored
        pause_s = call.pause_s if call.pause_s is not None or step.state != "failed" else step.left_s
        note = tuple.__new__(StepNote, (job.id, job.token, step, call.error_text, call.ran_s, pause_s))
        call.ran_s = call.error_text = None
        return note

    async def flush(self) -> None:
        """Store them all in one transaction. Raises as `Store.store` does."""
        calls, self._calls, self._urgent = self._calls, {}, False
        if calls and not self._run.finished:
            await self._store.store(self._run, [self.of(call) for call in calls])
