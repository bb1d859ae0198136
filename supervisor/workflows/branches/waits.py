"""The open waits of a run: sleeps, signals, messages, child jobs, timeouts, and backoff between step attempts.

While other branches keep the job on its worker, waits finish in place. The database is queried when a sleep is due, and
polled a few times a second for the other waits.

Always true: finished waits are reported in the order in which they finished, however late the job checks. Nothing is
reported after a message in the same batch, because the handler may cancel the other waits once it sees the message. A
timeout is reported only after the handler has received everything that arrived before it, even for waits that start
late.

Elsewhere: when the job releases its worker (progress.py); the SQL (workflows/sql/journal.sql).
"""

import json
import math
import time
from typing import Any, Final, cast

from supervisor.core.model.outcome import Outcome
from supervisor.core.model.transitions import JobEvent
from supervisor.workflows.calls import gather
from supervisor.workflows.host import HostedRun, Store
from supervisor.workflows.journal.call import Call, Timer
from supervisor.workflows.queries.steps import Wait, WaitAnswer
lazy from supervisor.core.model import unset_fields
lazy from supervisor.workflows.journal.journal import Journal
lazy from supervisor.workflows.journal.notes import Notes

MAX_BACKOFF_IN_WORKER_S: Final = 5.0
"""A job keeps its worker during a backoff of up to this length."""

_POLL_S: Final = 0.2
_TIMEOUT_ERROR_TEXT: Final = "TimeoutError: the timeout expired"


class Waits:
    """The open waits of one run."""

    def __init__(self, run: HostedRun, store: Store, journal: Journal, notes: Notes) -> None:
        self._run = run
        self._store = store
        self._journal = journal
        self._notes = notes
        self.open: dict[Call, None] = {}
        self.timers: dict[Timer, None] = {}
        self.paused: dict[Call, None] = {}
        self._known_answers: list[tuple[Call, WaitAnswer]] = []  # already finished when the journal was loaded
        self._unlinked_gathers: list[Call] = []
        self._next_poll_at = math.inf
        self._registered: set[Call] = set()  # the database wakes the job for these

    def __bool__(self) -> bool:
        return bool(self.open or self.timers or self.paused)

    def add(self, call: Call) -> None:
        """Start or resume the wait *call*."""
        step = call.step
        if step is not None and step.state in ("waiting", "woken") and step.left_s is not None:
            call.due = self._journal.read_at + step.left_s
        if step is not None and step.state in ("waiting", "woken") and step.took_s is not None:
            call.asked_at = self._journal.read_at - step.took_s
        if step is not None and step.state == "failed" and call.kind == "message" and call.until is not None:
            call.until = None
            step = step._replace(identity={**(step.identity or {}), "retried": True})
        if step is not None:
            call.step = step._replace(state="waiting", seen=None, again=None, took_s=None, ends=None)
        if isinstance(call, Timer):
            self.timers[call] = None
            return
        self.open[call] = None
        if step is not None and step.ends is not None and call.jobs is None:  # `gather` may put jobs back
            unset = json.dumps(note) if (note := (step.identity or {}).get("unset")) else None
            self._known_answers.append((call, WaitAnswer(step.ends, step.value, step.ago_s, None, unset)))
            return
        if call.jobs is not None:
            self._unlinked_gathers.append(call)
            if not call.has_row:
                call.step = step
                self._notes.add(call)
        self._next_poll_at = 0.0

    def pause(self, call: Call, seconds: float) -> None:
        """Make the step *call* back off before its next attempt."""
        call.due, call.pause_s = time.monotonic() + seconds, seconds
        self.paused[call] = None
        self._notes.add(call)

    def discard(self, call: Call) -> None:
        """Stop waiting for *call*."""
        for calls in (self.open, cast("dict[Call, None]", self.timers), self.paused):
            calls.pop(call, None)

    @property
    def next_at(self) -> float:
        """The earliest time at which a wait may finish (monotonic)."""
        return min(
            [self._next_poll_at if self.open else math.inf, *(call.due for call in (*self.timers, *self.paused))]
        )

    def pop_elapsed_backoffs(self) -> list[Call]:
        """Remove and return the steps whose backoff has elapsed."""
        elapsed = [call for call in self.paused if call.due <= time.monotonic()]
        for call in elapsed:
            del self.paused[call]
        return elapsed

    def expired(self) -> list[Timer]:
        """Return the timeouts that have expired."""
        now = time.monotonic()
        return [timer for timer in self.timers if timer.due <= now]

    async def over(self, expired: list[Timer]) -> list[Call]:
        """Remove and return the finished waits, each with its outcome in `step`. *expired* lists the timeouts."""
        answers: list[tuple[Call, WaitAnswer]] = []
        now = time.monotonic()
        if self.open:
            answers, self._known_answers = self._known_answers, []
            if expired or (answers and any(call.kind == "message" for call in self.open)):
                answers, self._next_poll_at = [], 0.0  # another wait may have been first, and messages need a query
            if self._next_poll_at <= now and not answers:
                answers = await self._poll([*self.open, *(call for call in self.timers if call in self._registered)])
        if not (answers or expired):
            return []
        answers += [(timer, WaitAnswer("failed", None, now - timer.due, None)) for timer in expired]
        finished: list[Call] = []
        by_arrival = any(_rank(*wait) for wait in answers)
        min_rank = math.inf
        for call, answer in sorted(answers, key=lambda wait: -_ago_s(*wait, by_arrival=by_arrival)):
            if (rank := _rank(call, answer)) > min_rank:  # the handler's next wait may have ended before it too
                self._next_poll_at = 0.0
                break
            min_rank = rank
            if call.kind == "message" and finished and call.branch.parent:  # it may have lost a race against those
                self._next_poll_at = 0.0
                break
            state, value, notes = answer.ends or "", answer.value, None
            if value is not None:
                notes = _note_of(call, answer)
            if call.jobs is not None and call in self.open:
                children = await self._store.gathered(self._run, call.stored.name, call.stored.number)
                state, value = gather.outcome(call.jobs, children)
                notes = gather.notes_of(children)
            if call in self.open or call in self.timers:  # it may have been cancelled meanwhile
                self.discard(call)
                if call.step is None:
                    self._journal.begin(call)
                # As in `store_steps`, a wait for a signal ends when the signal arrives, however late the job resumes.
                late_s = answer.ago_s or 0.0 if call.signal is not None and state == "done" else 0.0
                ran_s = max(0.0, time.monotonic() - late_s - call.asked_at)
                call.ends(state, value, ran_s, _TIMEOUT_ERROR_TEXT if isinstance(call, Timer) else None)
                call.step = call.stored.with_note(notes)
                finished.append(call)
            if call.kind == "message":
                self._next_poll_at = 0.0  # check again for the remaining waits, including others on this topic
                break
        return finished

    async def _poll(self, calls: list[Call]) -> list[tuple[Call, WaitAnswer]]:
        await self._notes.flush()  # child jobs are linked to their step's row, which must exist
        while self._unlinked_gathers:
            call = self._unlinked_gathers.pop(0)
            if call in self.open:
                await self._store.gather(self._run, call.stored, call.jobs or ())
        calls = [call for call in calls if call.cancelled_at is None]
        for call in calls:
            call.has_row = True
        answers = await self._store.wait(self._run, [_wait_of_call(call) for call in calls])
        self._registered = set(calls)
        now = time.monotonic()
        self._next_poll_at = math.inf
        answered = [(call, answer) for call, answer in zip(calls, answers, strict=True) if not isinstance(call, Timer)]
        for call, answer in answered:
            if answer.ends is None:
                left_s = math.inf if answer.left_s is None else answer.left_s
                self._next_poll_at = min(
                    self._next_poll_at, now + (left_s if call.kind == "sleep" else min(left_s, _POLL_S))
                )
        return [(call, answer) for call, answer in answered if answer.ends is not None]

    @property
    def justify_suspension(self) -> bool:
        """Whether the waits are long enough to justify releasing the worker."""
        in_place_until = time.monotonic() + MAX_BACKOFF_IN_WORKER_S
        return (
            bool(self.open or self.paused)
            and not self.expired()
            and all(call.due > in_place_until or call.pauses_off_worker for call in self.paused)
        )

    async def ensure_stored(self) -> bool:
        """Ensure that the database will wake the job for these waits. Return False if they had to be sent first."""
        timers = list(self.timers)
        calls = [*self.open, *timers]
        if self._registered.issuperset(calls):
            return True
        for call in timers:
            if call.step is None:
                self._journal.begin(call)
            call.for_s = max(0.0, call.due - time.monotonic())
        self._known_answers = await self._poll(calls)
        return False

    def outcome(self) -> Outcome:
        """Return the outcome of a run that suspends in these waits."""
        timed = [*self.paused] if self.open else [*self.paused, *self.timers]
        seconds = min((call.due - time.monotonic() for call in timed), default=math.inf)
        delay = None if seconds == math.inf else math.ceil(max(0.0, seconds) * 10) / 10
        return Outcome(JobEvent.WAITING if self.open else JobEvent.SNOOZED, None, delay)


def _note_of(call: Call, answer: WaitAnswer) -> Any:
    """The note of the unset fields in a signal or a message. An abandoned wait keeps its signal, and the note."""
    if answer.unset is not None:
        return unset_fields.read(answer.unset)
    return None if call.step is None or call.kind == "message" else (call.step.identity or {}).get("unset")


def _rank(call: Call, answer: WaitAnswer) -> int:
    """Return 0 if something arrived, 1 if a sleep or a wait's timeout elapsed, and 2 if a block timed out."""
    return 2 if isinstance(call, Timer) else int(call.kind == "sleep" or answer.ends == "failed")


def _ago_s(call: Call, answer: WaitAnswer, *, by_arrival: bool) -> float:
    """Return how long ago a wait finished. With *by_arrival*, count from its signal or last result, even if earlier."""
    if by_arrival and call.kind in ("signal", "jobs") and answer.ends == "done":
        return max(answer.ago_s or 0.0, -(answer.left_s or 0.0))
    return answer.ago_s or 0.0


def _wait_of_call(call: Call) -> Wait:
    step = call.stored
    return Wait(*step[:4], step.origin, call.signal, call.until, call.for_s, step.identity)
