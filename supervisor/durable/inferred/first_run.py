"""The branches that end and the time limits that fire before a first run has asked for a step.

Nothing orders them, because most such handlers never ask for one. So `asyncio.wait` may return with several at once.
These are kept as one moment, and a later run gets them at once too.

Elsewhere: their places (`Journal.see_at_once`); the same stretch of a later run (later_run.py).
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from supervisor.durable.branches.tree import Branch
    from supervisor.durable.journal.call import Timer

_MOST: Final = 1000


class Moment:
    """What a handler could only see together."""

    def __init__(self) -> None:
        self.ends: list[Branch] = []
        self.timers: list[Timer] = []
        self.followers: list[Branch] = []
        """The branches that have ended with the others, but had to await one of them first."""
        self.woken: set[object] = set()


class Early:
    """The moments of one run. What does not fit in is left out."""

    def __init__(self) -> None:
        self.moments: list[Moment] = []
        self._open: Moment | None = None
        self._count = 0

    def ends(self, branch: Branch, callbacks: list[object]) -> None:
        """Note that *branch* ends now, and which *callbacks* it has. Call it in the branch's task or thread."""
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
        """Note that *timer* fires now."""
        if self._has_room():
            self._moment(turns=1).timers.append(timer)

    def _has_room(self) -> bool:
        self._count += 1
        return self._count <= _MOST

    def _moment(self, turns: int) -> Moment:
        """The open moment, or a new one. It lasts for the *turns* of the loop that `wait` needs to return."""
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
