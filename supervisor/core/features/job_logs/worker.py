"""Collects the lines that handlers log, and stores them with their jobs.

    a line --keep, any thread--> excerpt of its run --tick--> pending notes --> one statement for many runs

Always true: storing logs never delays or fails a job, and a job that logs nothing never reaches this code. It uses a
separate connection, which is open only while jobs log. If the database is unavailable, a bounded number of bytes is
buffered. Beyond that the oldest logs are dropped, and the supervisor's log says how many.

Elsewhere: which lines are kept (model.py); the statement (sql/store_logs.sql).
"""

import asyncio
import secrets
import time
from collections import OrderedDict
from collections.abc import Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from supervisor.core.db.connections.link import DatabaseError, Link, first_line
from supervisor.core.features.job_logs.model import MAX_LOG_BYTES, MIN_LOG_BYTES, Excerpt
from supervisor.core.features.job_logs.queries import LogNote, SharedCall, store_logs
from supervisor.core.runtime.log import LogThrottle, get_logger
from supervisor.errors import DatabaseUnavailable

if TYPE_CHECKING:
    from supervisor.service.worker.state.run import Run, RunKey

_STORE_EVERY_S: Final = 1.0
_BYTES_PER_S: Final = 16 * 1024  # each write replaces the whole log of a run, so long logs are written less often
_STATEMENT_BYTES: Final = 256 * 1024
_WAITING_BYTES: Final = 16 * 1024 * 1024
_NOTE_BYTES: Final = 400  # the memory of a note without its lines
_CLOSE_IDLE_AFTER_S: Final = 10.0
# Django logs the start and the success of each task here. The job has both, so they are not worth a row for each task.
_TASK_STATE_LOGGERS: Final = ("django.tasks", "django_tasks")

log = get_logger("worker")


class _Call:
    """A handler call that has logged. All jobs of a batch get its lines, so they share the size limit."""

    __slots__ = ("changed", "due", "excerpt", "runs", "shared")

    def __init__(self, runs: Sequence[Run]) -> None:
        self.runs = runs
        if len(runs) == 1:
            self.excerpt, self.shared = Excerpt(), None
        else:
            self.excerpt = Excerpt(max(MIN_LOG_BYTES, MAX_LOG_BYTES // len(runs)))
            self.shared = SharedCall(secrets.randbits(63), tuple(run.job.id for run in runs))
        self.changed = False
        self.due = 0.0


def _all_ended(runs: Sequence[Run]) -> bool:
    return runs[0].outcome is not None and (len(runs) == 1 or all(run.outcome is not None for run in runs))


class LogStore:
    """The logs of the runs of *worker*. The database keeps them for *keep_s* seconds."""

    def __init__(self, link: Link, schema: str, *, worker: str, keep_s: float) -> None:
        self._link = link
        self._store = partial(store_logs, schema=schema, worker=worker, for_s=keep_s)
        self._calls: dict[RunKey, _Call] = {}
        self._waiting: OrderedDict[RunKey, LogNote] = OrderedDict()
        self._waiting_bytes = 0
        self._dropped = 0
        self._task: asyncio.Task[None] | None = None
        self._retry_at = 0.0
        self._log_throttle = LogThrottle(60.0)

    def keep(self, run: Run, line: Mapping[str, Any]) -> None:
        """Keep a *line* that was logged for *run*. Threads may call this."""
        if line.get("logger") in _TASK_STATE_LOGGERS and line.get("level") == "info":
            return
        runs = run.batch_runs or (run,)
        if _all_ended(runs):  # a task that outlives its handler may work for other jobs by now
            return
        call = self._calls.get(run.key) or self._calls.setdefault(run.key, _Call(runs))
        call.excerpt.add(line)
        call.changed = True

    def tick(self) -> None:
        """Start storing the logs that are due. Call it a few times a second."""
        now = time.monotonic()
        self._collect(now)
        if self._dropped and self._log_throttle.allow("dropped") is not None:
            self._report_dropped()
        if self._task is not None and not self._task.done():
            return
        if self._waiting and now >= self._retry_at:
            self._task = asyncio.create_task(self._send())
        elif self._link.open and now - self._link.used_at > _CLOSE_IDLE_AFTER_S:
            self._task = asyncio.create_task(self._link.close())

    async def close(self, timeout_s: float) -> None:
        """Store all remaining logs within *timeout_s*. Call it before the process exits."""
        self._collect(float("inf"))
        self._task = asyncio.create_task(self._finish(self._task))
        await asyncio.wait([self._task], timeout=timeout_s)
        self._task.cancel()
        self._dropped += len(self._waiting)
        if self._dropped:
            self._report_dropped()

    async def _finish(self, previous_task: asyncio.Task[None] | None) -> None:
        if previous_task is not None:
            await asyncio.wait([previous_task])
        await self._send()
        await self._link.close()

    def _collect(self, now: float) -> None:
        """Queue a note for each changed log, and forget the calls that have finished."""
        for key, call in self._calls.copy().items():
            if ended := _all_ended(call.runs):
                del self._calls[key]
            if call.changed and (ended or now >= call.due):
                call.changed = False  # reset first, because a thread may add a line at any moment
                logged, lines = call.excerpt.text()
                if not ended:
                    call.due = now + max(_STORE_EVERY_S, len(lines) * len(call.runs) / _BYTES_PER_S)
                for run in call.runs:
                    job = run.job
                    self._add(run.key, LogNote(job.id, job.token, job.attempt, logged, lines, call.shared))

    def _add(self, key: RunKey, note: LogNote) -> None:
        if key in self._waiting:
            self._remove(key)
        self._waiting[key] = note
        self._waiting_bytes += _size(note)
        while self._waiting_bytes > _WAITING_BYTES:
            self._remove(next(iter(self._waiting)))
            self._dropped += 1

    def _remove(self, key: RunKey) -> None:
        self._waiting_bytes -= _size(self._waiting.pop(key))

    async def _send(self) -> None:
        while notes := self._next_batch():
            try:
                await self._link.call(partial(self._store, notes=list(notes.values())))
            except (DatabaseUnavailable, DatabaseError) as error:
                self._retry_at = time.monotonic() + _STORE_EVERY_S
                self._log_throttle.emit(
                    log.warning, "job_logs.delayed", reason=first_line(error), runs=len(self._waiting)
                )
                return
            for key, note in notes.items():
                if self._waiting.get(key) is note:  # else the run has logged more meanwhile
                    self._remove(key)

    def _next_batch(self) -> dict[RunKey, LogNote]:
        """The notes of the next statement."""
        notes = {}
        bytes_left = _STATEMENT_BYTES
        for key, note in self._waiting.items():
            notes[key] = note
            bytes_left -= _size(note)
            if bytes_left <= 0:
                break
        return notes

    def _report_dropped(self) -> None:
        log.warning(
            "job_logs.dropped",
            runs=self._dropped,
            reason="the database did not store them in time",
            remedy="look for their lines in this log, by job_id",
        )
        self._dropped = 0


def _size(note: LogNote) -> int:
    return len(note.lines) + _NOTE_BYTES
