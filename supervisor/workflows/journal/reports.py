"""What a workflow reports about itself: its state and its progress.

    set --> the latest report --with the next steps, within a second, or at the end of the run--> the job's row

Reports are not journal events, so a replay cannot diverge because of them. A replay computes them again instead. It
skips the functions of steps, so their reports are recorded in the steps' identities. Beyond a total size, a step only
records that it has set a state, and a replay leaves the stored one as it is.

Always true: a report that an earlier run may have made too is held until the replay has caught up and all branches are
idle. It is then at least as new as the stored one.

Elsewhere: sending them with steps (notes.py); the progress of other jobs (service/worker/services/progress.py).
"""

import asyncio
import math
import threading
import time
from collections.abc import Sequence
from contextvars import Context
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, Literal

from supervisor.core.runtime.log import get_logger
from supervisor.errors import LeaseLost, SupervisorError
from supervisor.workflows.journal.call import Call
from supervisor.workflows.journal.origin import FORGOTTEN
from supervisor.workflows.queries.steps import PAST, Identity, StepNote, StoredStep

if TYPE_CHECKING:
    from supervisor.workflows.branches.conductor import Conductor

type Subject = Literal["state", "progress"]

_SUBJECTS: Final[tuple[Subject, ...]] = ("state", "progress")
_MAX_RECORDED_CHARS: Final = 1024 * 1024
"""The total for the states in a job's steps. Each replay reads them, and they use up the room of a compensation job."""

log = get_logger("worker")


@dataclass(slots=True)
class _Report:
    """A state as JSON text, or a fraction with its *note*."""

    text: str
    note: str | None
    is_held: bool
    is_stored: bool = False


def _state_chars(identity: Identity) -> int:
    return len(identity["state"][2] or "") if "state" in identity else 0


class Reports:
    """The latest reports of one run. Any thread may call `set`; use the rest on the conductor's event loop."""

    def __init__(self, conductor: Conductor) -> None:
        self._conductor = conductor
        self._lock = threading.Lock()
        self._latest: dict[Subject, _Report] = {}
        self._recorded_at: dict[Subject, int] = {}  # the `step_clock` of the latest reports in recorded steps
        self._recorded_chars = 0
        self._is_scheduled = False
        self._task: asyncio.Task[None] | None = None

    def restore(self, steps: Sequence[StoredStep]) -> None:
        """Begin with the latest reports that the functions of the recorded *steps* have made."""
        identities = [
            step.identity for step in steps if step.identity and step.kind != PAST and step.origin != FORGOTTEN
        ]
        for subject in _SUBJECTS:
            if recorded := [identity[subject] for identity in identities if subject in identity]:
                self._recorded_at[subject], _, text, note = max(recorded, key=lambda report: report[:2])
                if text is not None:
                    self._latest[subject] = _Report(text, note, is_held=True)
        self._recorded_chars = sum(map(_state_chars, identities))

    @property
    def state(self) -> str | None:
        """The latest state, as JSON text."""
        return report.text if (report := self._latest.get("state")) else None

    @property
    def progress(self) -> tuple[float, str | None] | None:
        """The latest fraction, and its note."""
        return (float(report.text), report.note) if (report := self._latest.get("progress")) else None

    @property
    def has_unstored_state(self) -> bool:
        """Whether the job must not finish yet. Its progress is not kept afterwards."""
        return (report := self._latest.get("state")) is not None and not report.is_stored

    def set(self, subject: Subject, text: str, note: str | None, step: Call | None) -> None:
        """Make a report from the function of *step*, or else from a branch."""
        conductor = self._conductor
        if conductor.tree.over or (step is None and self._is_unwinding()):
            return
        is_held = step is None and self._may_repeat()
        if is_held and conductor.step_clock <= self._recorded_at.get(subject, -1):
            return
        with self._lock:
            if step is not None and (identity := step.stored.identity) is not None:
                other_chars = self._recorded_chars - _state_chars(identity)
                fits = subject == "progress" or other_chars + len(text) <= _MAX_RECORDED_CHARS
                identity[subject] = (conductor.step_clock, time.time(), text if fits else None, note)
                self._recorded_chars = other_chars + _state_chars(identity)
            latest = self._latest.get(subject)  # a repeated progress is stored: it shows that the job is not stuck
            if subject == "state" and latest is not None and latest.text == text and not latest.is_held:
                return
            self._latest[subject] = _Report(text, note, is_held)
            self._schedule()

    def _is_unwinding(self) -> bool:
        """Whether the branches only run their `finally` blocks, from which a later run will not continue."""
        conductor = self._conductor
        return conductor.halted is not None or (conductor.run.stop_reason is not None and self._in_workflow)

    @property
    def _in_workflow(self) -> bool:
        return (handler := self._conductor.run.handler) is not None and handler.is_workflow

    def _may_repeat(self) -> bool:
        """Whether an earlier run may have come further than this point."""
        conductor = self._conductor
        if not conductor.loaded or conductor.step_clock > conductor.journal.last_recorded_event:
            return False
        if self._in_workflow:
            return conductor.run.job.token > 1
        return not self._has_caught_up()  # the rest of a `@handler` is real work, which it does again

    def _has_caught_up(self) -> bool:
        conductor = self._conductor
        return not conductor.loaded or (conductor.journal.wanted is None and not conductor.journal.has_due)

    def _release(self) -> None:
        for report in list(self._latest.values()):
            report.is_held = False

    async def store_with(self, notes: Sequence[StepNote]) -> None:
        """Store *notes*, and the reports that are due, in one statement. Raises like `Store.store`."""
        conductor, job = self._conductor, self._conductor.run.job
        latest = self._latest.copy()
        is_holding = any(report.is_held for report in latest.values())
        if is_holding and conductor.halted is None and self._has_caught_up() and conductor.rest.all_rest(warns=False):
            self._release()
        due = {subject: report for subject, report in latest.items() if not (report.is_held or report.is_stored)}
        own_notes = [
            StepNote(job.id, job.token, StoredStep(subject, 0, 0, subject, "done", report.text, 0), report.note)
            for subject, report in due.items()
        ]
        if (notes or own_notes) and not conductor.run.finished:
            await conductor.store.store(conductor.run, [*notes, *own_notes])
        for report in due.values():
            report.is_stored = True

    async def flush(self) -> None:
        """Store the reports that are due. A failure does not fail the run, because a replay makes them again."""
        try:
            await self.store_with(())
        except LeaseLost:
            self._latest.clear()  # the job has finished, or belongs to another run
        except SupervisorError as error:
            log.warning("state.not_stored", reason=str(error), did="keeps the earlier state and progress")

    async def flush_at_end(self, *, was_cut_short: bool) -> None:
        """Store the last reports of a run. If it *was_cut_short*, an earlier run may have made later ones."""
        if not was_cut_short and (self._conductor.closing or self._has_caught_up()):
            self._release()
        await self.flush()

    # ---- the timer, which only a worker has

    def _schedule(self) -> None:
        store = self._conductor.store
        if store.stores_chunks_at_once and not self._is_scheduled:
            loop = store.loop
            assert loop is not None
            self._is_scheduled = True
            # All runs use the same whole seconds, and so share a statement.
            loop.call_soon_threadsafe(loop.call_at, math.floor(loop.time()) + 1, self._start_task, context=Context())

    def _start_task(self) -> None:
        self._task = asyncio.Task(self._flush_on_time())  # bypass the task factory: this is not a branch

    async def _flush_on_time(self) -> None:
        tree = self._conductor.tree
        if not tree.over:
            await self.flush()
        with self._lock:
            self._is_scheduled = False
            if not tree.over and not all(report.is_stored for report in self._latest.values()):
                self._schedule()
