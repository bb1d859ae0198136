"""Buffers the step updates ("notes") that a run has not stored yet. Only the latest state of each step is sent.

Elsewhere: when the buffer is flushed (branches/conductor.py); the database writes (workflows/worker/step_store.py).
"""

import asyncio
import threading
from collections.abc import Awaitable
from copy import copy
from typing import Final

from supervisor.workflows.calls.stream import Streams
from supervisor.workflows.journal.call import CANCELLED, Call
from supervisor.workflows.journal.origin import FORGOTTEN
from supervisor.workflows.queries.steps import StepNote
lazy from supervisor.workflows.host import HostedRun, Store
lazy from supervisor.workflows.journal.reports import Reports

_STREAMS_LOCK: Final = threading.Lock()


class Notes:
    """The calls whose `step` differs from the stored row. Truthy if an update is urgent."""

    streams: Streams | None = None
    """The run's stream output. It is stored before the steps, so a recorded step's output is always complete."""
    reports: Reports | None = None
    """The run's state and progress. They are stored in the same statement as the steps."""

    def __init__(self, run: HostedRun, store: Store) -> None:
        self._run = run
        self._store = store
        self._calls: dict[Call, None] = {}
        self._urgent = False

    def __bool__(self) -> bool:
        return self._urgent

    @property
    def empty(self) -> bool:
        """Whether all updates have been stored."""
        return not self._calls

    def get_or_create_streams(self) -> Streams:
        """Return the run's streams, creating them on first use. This is thread-safe."""
        with _STREAMS_LOCK:
            streams = self.streams = self.streams or Streams(self._run, self._store)
        return streams

    def add(self, call: Call) -> None:
        """Store *call* with the next `flush`. An ordering event is not urgent until a step depends on it."""
        call.has_row = True
        self._calls[call] = None
        self._urgent = self._urgent or call.is_action or call.cancelled_at is not None

    def forget_replaced(self, call: Call) -> None:
        """Mark the step that *call* replaces, so that no call matches it again."""
        replaced, step = copy(call), call.replaces
        assert step is not None
        replaced.step = step._replace(origin=FORGOTTEN, again=None)
        if step.state not in ("done", "failed"):
            replaced.step = replaced.step._replace(state="woken", seen=CANCELLED)
        if step.kind == "step":
            self.get_or_create_streams().retract_output(step.name, step.number)
        self.add(replaced)

    def of(self, call: Call) -> StepNote:
        """Build the update for *call*. A finished attempt is reported in only one update."""
        job, step = self._run.job, call.step
        assert step is not None
        pause_s = call.pause_s if call.pause_s is not None or step.state != "failed" else step.left_s
        note = tuple.__new__(StepNote, (job.id, job.token, step, call.error_text, call.ran_s, pause_s))
        call.ran_s = call.error_text = None
        return note

    def flush(self) -> Awaitable[object]:
        """Store all buffered updates in one transaction. Await the result at once. It raises like `Store.store`."""
        calls = self._calls
        self._calls = {}
        self._urgent = False
        if not calls or self._run.finished:
            return _noop()
        if self.streams is not None:
            return self._store_after_streams(self.streams, calls)
        notes = [*map(self.of, calls)]
        return self._store.store(self._run, notes) if self.reports is None else self.reports.store_with(notes)

    async def _store_after_streams(self, streams: Streams, calls: dict[Call, None]) -> None:
        """Flush the streams, then store a snapshot of *calls*: a call that finishes meanwhile may have more output."""
        notes = [self.of(call) for call in calls]
        cancelled = None
        while True:
            try:
                await streams.flush()
                break
            except asyncio.CancelledError as error:  # as in `Store.store`: the steps have happened, and must be stored
                cancelled = error
        await (self._store.store(self._run, notes) if self.reports is None else self.reports.store_with(notes))
        streams.keep_output(call for call, note in zip(calls, notes, strict=True) if note.step.state == "done")
        if cancelled is not None:
            raise cancelled


async def _noop() -> None:
    pass
