"""Buffers the branch ends and timeouts that occur before a job's first run has called a step.

They are not sequenced, because most such handlers never call a step. `asyncio.wait` can therefore return several at
once. They are grouped into one *moment*, and a replay also delivers them together.

Elsewhere: their sequence numbers (`InferredJournal.see_at_once`); the same phase of a later run (later_run.py).
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from supervisor.durable.branches.tree import Branch
    from supervisor.durable.journal.call import Timer

_MOST: Final = 1000


class Moment:
    """A group of events that the handler could only observe together."""

    def __init__(self) -> None:
        self.ends: list[Branch] = []
        self.timers: list[Timer] = []
        self.followers: list[Branch] = []
        """The branches that have ended with the others, but had to await one of them first."""
        self.woken: set[object] = set()


class Early:
    """The moments of one run. Events beyond the limit are dropped."""

    def __init__(self) -> None:
        self.moments: list[Moment] = []
        self._open: Moment | None = None
        self._count = 0

    def ends(self, branch: Branch, callbacks: list[object]) -> None:
        """Register that *branch*, which has these *callbacks*, is finishing. Call it in the branch's task or thread."""
        if not self._has_room():
            return
        if branch.task is None:
            self.moments.append(moment := Moment())
        else:
            moment = self._moment(turns=2)
        (moment.followers if branch.task in moment.woken else moment.ends).append(branch)
        awaiting = (getattr(one, "__self__", None) for one in callbacks)
        moment.woken.update(one for one in awaiting if isinstance(one, asyncio.Task))

    def fires(self, timer: Timer) -> None:
        """Register that *timer* is firing."""
        if self._has_room():
            self._moment(turns=1).timers.append(timer)

    def _has_room(self) -> bool:
        self._count += 1
        return self._count <= _MOST

    def _moment(self, turns: int) -> Moment:
        """Return the open moment, or a new one that lasts for the loop iterations (*turns*) that `wait` needs."""
        if self._open is None:
            self._open = Moment()
            self.moments.append(self._open)
            self._close_in(turns)
        return self._open

    def _close_in(self, turns: int) -> None:
        if turns:
            asyncio.get_running_loop().call_soon(self._close_in, turns - 1)
        else:
            self._open = None
