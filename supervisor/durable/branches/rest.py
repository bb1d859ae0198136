"""Whether the branches of a run rest. A branch rests while it is in a call of `job`, and is busy otherwise.

A busy branch keeps its job in the worker: it may come to a step at any moment.

Elsewhere: what follows when all rest (progress.py, replay.py).
"""

from __future__ import annotations

import asyncio
import math
import time
from typing import Any, Final

from supervisor.durable.branches.tree import Tree
from supervisor.durable.host import HostedRun
from supervisor.durable.journal.call import Call
from supervisor.runtime.log import get_logger

THREAD_S: Final = 0.25
"""How long a run waits for a thread to do what it can do at once."""
_WARN_S: Final = 10.0
_TURNS: Final = 4
"""So many turns of the event loop pass between the end of a task and the return of three nested gathers."""
_MOST_TURNS: Final = 1000

log = get_logger("worker")


class Rest:
    """Waits for the branches of one run."""

    def __init__(self, run: HostedRun, tree: Tree) -> None:
        self._run = run
        self._tree = tree
        self._since = time.monotonic()
        self._warned = False

    def moved(self) -> None:
        """The journal has moved: wait anew."""
        self._since = time.monotonic()

    @property
    def quiet_s(self) -> float:
        """For how long the journal has not moved."""
        return time.monotonic() - self._since

    async def settle(self, *, replays: bool) -> None:
        """Let the tasks do what they can do at once.

        A handler without branches has done so when it waits in a call. But a run that *replays* may expect a step from
        a task that it does not know yet.
        """
        tree, quiet = self._tree, 0
        for _ in range(_MOST_TURNS):
            moves = tree.moves
            await asyncio.sleep(0)
            if not (replays or tree.has_branched or tree.others) and _waits(tree.root.call):
                return
            quiet = quiet + 1 if tree.moves == moves else 0
            if quiet >= (_TURNS if tree.others or tree.root.task else 1):
                return

    async def thread_reacts(self, call: Call) -> None:
        """Do the same for the thread that has got *call*. So the branch whose wait was over first wins a race."""
        branch, until = call.receiver, time.monotonic() + THREAD_S
        if branch is not None and branch.task is None and any(one.is_spawned for one in list(self._tree.others)):
            while branch.call is None and not branch.ended and time.monotonic() < until:  # noqa: ASYNC110
                await asyncio.sleep(0.001)

    def all_rest(self, *, sleeps: bool = True, timers: bool = True) -> bool:
        """Whether all branches rest. The arguments are for a run that knows the *sleeps* and *timers* of asyncio."""
        for branch in (self._tree.root, *list(self._tree.others)):
            future = None if branch.call is None else branch.call.future
            if not branch.ended and (branch.call is None or (future is not None and future.cancelled())):
                if self.quiet_s > _WARN_S:
                    self._warn(branch.lineage.name or "the handler")
                return False
        return True

    def awaits_thread(self, task: asyncio.Task[Any]) -> bool:
        """Whether *task* is known to wait for a thread, which a cancellation would not stop."""
        return False

    def is_too_soon(self, call: Call) -> bool:
        """Whether the outcome of *call* is held back, although it is its turn."""
        return False

    @property
    def back_in_s(self) -> float:
        """When a job that leaves its worker now has to come back at the latest."""
        return math.inf

    def _warn(self, where: str) -> None:
        if not self._warned:
            self._warned = True
            log.warning(
                "job.branch_busy",
                at=where,
                for_s=round(self.quiet_s),
                reason="this branch is busy outside a step, so the job can neither continue nor release its worker",
                remedy="do long work in a step, sleep with job.sleep, and cancel any heartbeat before the job waits",
            )


def _waits(call: Call | None) -> bool:
    return call is not None and call.future is not None and not call.future.done()
