"""Detects when the branches of a run are idle. A branch is idle ("rests") inside a call of `job`, and busy otherwise.

A busy branch keeps its job on the worker, because it may call a step at any moment.

Elsewhere: what happens when all branches are idle (progress.py, replay.py).
"""

import asyncio
import time
from typing import Final

from supervisor.core.runtime.log import get_logger
from supervisor.workflows.branches.tree import Tree
from supervisor.workflows.host import HostedRun
from supervisor.workflows.journal.call import Call

THREAD_S: Final = 0.25
"""How long a run waits for a thread to reach its next blocking point."""
_BUSY_WARNING_S: Final = 10.0
_QUIET_ITERATIONS: Final = 4
"""The event loop iterations between the end of a task and the return of three nested gathers."""
_MAX_ITERATIONS: Final = 1000

log = get_logger("worker")


class Rest:
    """Waits for the branches of one run to become idle."""

    def __init__(self, run: HostedRun, tree: Tree) -> None:
        self._run = run
        self._tree = tree
        self._since = time.monotonic()
        self._warned = False

    def moved(self) -> None:
        """Restart the idle clock, because the journal has advanced."""
        self._since = time.monotonic()

    @property
    def quiet_s(self) -> float:
        """The seconds since the journal last advanced."""
        return time.monotonic() - self._since

    async def settle(self, *, replays: bool) -> None:
        """Yield to the event loop until the tasks stop making progress.

        An unbranched handler has settled once it waits in a call. But a run that *replays* may be expecting a step from
        a task that it does not know about yet.
        """
        tree, quiet_iterations = self._tree, 0
        for _ in range(_MAX_ITERATIONS):
            moves = tree.activity_count
            await asyncio.sleep(0)
            if not (replays or tree.has_branched or tree.others) and _is_waiting(tree.root.call):
                return
            quiet_iterations = quiet_iterations + 1 if tree.activity_count == moves else 0
            if quiet_iterations >= (_QUIET_ITERATIONS if tree.others or tree.root.task else 1):
                return

    async def wait_for_thread(self, call: Call) -> None:
        """Let the thread that received *call* settle, so that the branch whose wait finished first wins a race."""
        branch, deadline = call.receiver, time.monotonic() + THREAD_S
        if branch is not None and branch.task is None and self._tree.others:
            while branch.call is None and not branch.ended and time.monotonic() < deadline:  # noqa: ASYNC110
                await asyncio.sleep(0.001)

    def all_rest(self, *, warns: bool = True) -> bool:
        """Return whether all branches are idle."""
        for branch in (self._tree.root, *list(self._tree.others)):
            future = None if branch.call is None else branch.call.future
            if not branch.ended and (branch.call is None or (future is not None and future.cancelled())):
                if warns and self.quiet_s > _BUSY_WARNING_S:
                    self._warn(branch.lineage.name or "the handler")
                return False
        return True

    def _warn(self, branch_name: str) -> None:
        if not self._warned:
            self._warned = True
            log.warning(
                "job.branch_busy",
                at=branch_name,
                for_s=round(self.quiet_s),
                reason="this branch is busy outside a step, so the job can neither continue nor release its worker",
                remedy="do long work in a step, sleep with job.sleep, and cancel any heartbeat before the job waits",
            )


def _is_waiting(call: Call | None) -> bool:
    return call is not None and call.future is not None and not call.future.done()
