"""Buffers and stores the chunks that a run's steps write to streams.

    write --> buffered changes --soon, and before any step is recorded--> the database
    the attempt returns --its step is recorded--> its parts are kept        it raises --> they are retracted
    the attempt was cancelled, but its thread returns --> they are set aside for a replay that uses the result

Always true: changes are stored in order. A finished attempt can write nothing more, so a thread that it left running
cannot mix its chunks into those of the next attempt.

Elsewhere: parts that are still open when their run ends (workflows/sql/streams.sql); reading streams
(core/client/streams.py).
"""

import asyncio
import threading
from collections import deque
from collections.abc import Callable, Iterable
from contextvars import ContextVar
from typing import Final, NoReturn

from supervisor.core.db.queries.streams import StreamChange
from supervisor.core.model.payload import encode_value
from supervisor.core.model.streams import MAX_CHUNK_BYTES, MAX_TRY_BYTES
from supervisor.errors import InvalidJob, SupervisorError
from supervisor.workflows.journal.call import CANCELLED, Call
lazy from supervisor.workflows.host import HostedRun, Store

current_step_attempt: Final[ContextVar[object]] = ContextVar("trying", default=None)
"""The `Call.this_try` of the attempt in which the caller was started."""

Refuse = Callable[[str, str], NoReturn]
"""Halts the run, and raises InvalidStep for a step and a reason."""

_MAX_BATCH_CHANGES: Final = 2000
_MAX_BATCH_CHARS: Final = 4 * 1024 * 1024
_WRITE_INTERVAL_S: Final = 0.01
"""The minimum interval between a run's writes, so that many runs can share the connection for steps."""
_ATTEMPT_ENDED: Final = (
    "this attempt of step {!r} has finished, so it can no longer write to a stream. Make the step's function wait "
    "for the tasks and threads that write"
)


class StreamPart:
    """The output of one step attempt to one stream. See `StreamWriter` in core/model/streams.py."""

    def __init__(self, streams: Streams, call: Call, first_change: StreamChange, refuse: Refuse) -> None:
        self.call = call
        self.refuse = refuse
        self.next = first_change
        """A template for the next chunk, without its value."""
        self.size = 0
        self._streams = streams

    def write(self, chunk: object, /) -> None:
        """Add *chunk* to the stream."""
        self._streams.write(self, chunk)


class Streams:
    """The streams of one run. This is thread-safe, except that `flush` must run on the event loop."""

    def __init__(self, run: HostedRun, store: Store) -> None:
        self._run = run
        self._store = store
        self._lock = threading.Lock()
        self._part_count = 0
        self._open_parts: dict[Call, dict[str, StreamPart]] = {}
        self._returned_parts: dict[Call, list[StreamPart]] = {}
        self._buffer: deque[StreamChange] = deque()
        self._sent_count = 0
        self._send_task: asyncio.Task[SupervisorError | None] | None = None
        self._is_flushing = False
        self._flush_task: asyncio.Task[None] | None = None

    def writer(self, call: Call, name: str, refuse: Refuse) -> StreamPart:
        """Return the writer for the stream *name* in the caller's attempt of *call*."""
        with self._lock:
            if call.this_try is None or call.this_try is not current_step_attempt.get():
                raise RuntimeError(_ATTEMPT_ENDED.format(call.label))
            parts = self._open_parts.setdefault(call, {})
            if name not in parts:
                self._part_count += 1
                first_change = StreamChange("chunks", self._part_count, name, call.stored.name, call.stored.number)
                parts[name] = StreamPart(self, call, first_change, refuse)
            return parts[name]

    def write(self, part: StreamPart, chunk: object) -> None:
        """Add *chunk* to *part*."""
        try:
            text = encode_value(chunk, field="a chunk", max_bytes=MAX_CHUNK_BYTES, allow_nul=True)
        except InvalidJob as error:
            part.refuse(part.call.label, f"{error.field} {error.reason}")
        with self._lock:
            parts = self._open_parts.get(part.call, {}).values()
            if part not in parts:
                raise RuntimeError(_ATTEMPT_ENDED.format(part.call.label))
            part.size += len(text) if text.isascii() else len(text.encode())
            if sum(written.size for written in parts) > MAX_TRY_BYTES:
                part.refuse(
                    part.call.label, f"it wrote more than {MAX_TRY_BYTES} bytes to streams. Split it into several steps"
                )
            self._add(part.next._replace(value=text))
            part.next = part.next._replace(before=part.next.before + 1)

    def attempt_ended(self, call: Call, *, returned: bool) -> None:
        """The function of *call* has *returned*, or has raised."""
        with self._lock:
            parts = [part for part in self._open_parts.pop(call, {}).values() if part.size]
            if not returned:
                self._end_parts(parts, "taken_back")
            elif call.stored.seen == CANCELLED:  # the handler has continued without this step
                self._end_parts(parts, "set_aside")
            elif parts:
                self._returned_parts[call] = parts

    def keep_output(self, done: Iterable[Call]) -> None:
        """Keep the output of these calls, whose steps are now recorded as done."""
        with self._lock:
            for call in done:
                self._end_parts(self._returned_parts.pop(call, ()), "kept")

    def retract_output(self, name: str, number: int) -> None:
        """Retract the output of a recorded step, whichever run wrote it."""
        with self._lock:
            self._add(StreamChange("withdrawn", None, None, name, number))

    def restore(self, call: Call) -> None:
        """Restore the output that an earlier run set aside for the step of *call*."""
        with self._lock:
            self._add(StreamChange("restored", None, None, call.stored.name, call.stored.number))

    def _end_parts(self, parts: Iterable[StreamPart], state: str) -> None:
        for part in parts:
            self._add(StreamChange(state, part.next.nth))

    def _add(self, change: StreamChange) -> None:
        self._buffer.append(change)
        if self._store.stores_chunks_at_once and not self._is_flushing:
            assert self._store.loop is not None
            self._is_flushing = True
            self._store.loop.call_soon_threadsafe(self._start_flushing)

    def _start_flushing(self) -> None:
        self._flush_task = asyncio.Task(self._flush_continuously())  # bypass the task factory: this is not a branch

    async def _flush_continuously(self) -> None:
        """Store the changes as they come."""
        while True:
            try:
                await self.flush()
            except SupervisorError:
                return  # the changes stay buffered, so storing the next step raises this error and ends the run
            await asyncio.sleep(_WRITE_INTERVAL_S)
            with self._lock:
                if not self._buffer or self._run.finished:
                    self._is_flushing = False
                    return

    async def flush(self) -> None:
        """Wait until all changes so far are stored. Raises the same errors as `Store.store`."""
        target_count = self._sent_count + len(self._buffer)
        while self._sent_count < target_count and not self._run.finished:
            if self._send_task is None or self._send_task.done():
                self._send_task = asyncio.Task(self._send())  # cancelling a write would break the shared connection
            if (error := await asyncio.shield(self._send_task)) is not None:
                raise error

    async def flush_before_commit(self, call: Call) -> None:
        """Flush if *call*, whose transaction is open, has written chunks.

        A test has only one connection. If another branch is already sending on it, that write is blocked by this
        transaction, so waiting for it would deadlock.
        """
        if call in self._open_parts and (
            self._store.stores_chunks_at_once or self._send_task is None or self._send_task.done()
        ):
            await self.flush()

    async def _send(self) -> SupervisorError | None:
        batch: list[StreamChange] = []
        chars = 0
        with self._lock:
            for change in self._buffer:
                batch.append(change)
                chars += len(change.value or "")
                if len(batch) == _MAX_BATCH_CHANGES or chars > _MAX_BATCH_CHARS:
                    break
        try:
            await self._store.write_streams(self._run, batch)
        except SupervisorError as error:
            return error
        with self._lock:
            for _ in batch:
                self._buffer.popleft()
        self._sent_count += len(batch)
        return None
