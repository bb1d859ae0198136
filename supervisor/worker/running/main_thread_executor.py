"""The executor for workers that have handlers with `main_thread=True`.

Always true: while a main-thread job runs, here or in a lent slot, no other job starts, although running jobs continue.
Afterwards the worker claims as if it had one slot, because the next jobs probably need the main thread too, and other
workers may be idle.

Elsewhere: the thread (main_thread.py).
"""

from collections.abc import Callable
from typing import Any

from supervisor.model.bottleneck import Bottleneck
from supervisor.model.handler import Handler
from supervisor.wire.hand_over_messages import CallKey, HandlerCall
from supervisor.worker.run import Run
from supervisor.worker.running.executor import Executor
from supervisor.worker.running.main_thread import MainThread


class MainThreadExecutor(Executor):
    """An `Executor` that runs a handler in *main* if *needs_main* returns true for it."""

    def __init__(self, main: MainThread, needs_main: Callable[[Handler[...]], bool], **arguments: Any) -> None:
        super().__init__(**arguments)
        self._main, self._others = main, self._threads
        main.after_ends = self._finish_ended
        self._needs_main = needs_main
        self._all_slots = self._capacity.slots
        self._in_main: Run | CallKey | None = None
        self._one_by_one = True
        self._capacity.slots, self._capacity.keeps_spares = 1, False

    @property
    def slots_used(self) -> int:
        """How many of `slots` are taken."""
        used = len(self.running) - self._sharing_slots + self._lent
        return int(self._in_main is not None or used >= self._all_slots) if self._one_by_one else used

    def _when_full(self) -> Bottleneck:
        return Bottleneck.MAIN_THREAD if self._one_by_one else Bottleneck.SLOTS

    def _room_for_any(self) -> int:
        if self._is_paused():
            return 0
        on_board = self._on_board() if self._lent else len(self.running)
        room = self._capacity.room(self.slots_used, len(self._backlog), on_board)
        return self._restricted(room)

    def _startable(self) -> int:
        return min(1, super()._startable())  # the first job may take the main thread

    def set_slots(self, slots: int) -> None:
        """Run at most *slots* jobs at once from now on."""
        self._all_slots = slots
        super().set_slots(min(slots, 1))

    def fill(self) -> None:
        """Start jobs from the backlog, up to the first one that takes the main thread."""
        if self._in_main is None:
            self._capacity.slots = self._all_slots
            super().fill()
            self._capacity.slots = min(self._all_slots, 1) if self._one_by_one else self._all_slots

    def _begin(self, run: Run, handler: Handler[...], timeout: float | None, first: Run) -> None:
        super()._begin(run, handler, timeout, first)
        self._one_by_one = self._needs_main(handler)
        if self._one_by_one:
            self._in_main, self._threads, self._capacity.slots = first, self._main, 1

    def _leave_slot(self, run: Run) -> None:
        super()._leave_slot(run)
        if run is self._in_main:
            self._in_main, self._threads = None, self._others

    def _excludes_others(self, handler: Handler[...]) -> bool:
        return self._empties or self._all_slots == 1 or self._needs_main(handler)

    def _in_main_thread(self, handler: Handler[...]) -> bool:
        return self._needs_main(handler)

    def lend(self, call: HandlerCall) -> None:
        """Count *call* as if it ran here."""
        super().lend(call)
        self._one_by_one = call.main_thread or self._in_main is not None
        if call.main_thread:
            self._in_main, self._capacity.slots = call.key, 1
        elif not self._one_by_one:
            self._capacity.slots = self._all_slots

    def loan_ended(self, key: CallKey) -> None:
        """Use the slot of a call again."""
        if key == self._in_main:
            self._in_main = None
        super().loan_ended(key)
