"""Handles events in a later run before the handler has called a step, when it is unknown whether the job has any.

Branches can finish and timeouts can fire in that phase, and the first step may depend on them. A later run therefore
checks for recorded steps before it allows such an event. If there are none, it buffers the event for a future journal.

Always true: a handler without steps never gets a conductor. This costs no query in its first run, and at most one in a
later run.

Elsewhere: the callers (branch_tasks.py, branch_threads.py, locks.py, time_limits.py, timers.py).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING

from supervisor.durable.host import Store, finish_on
from supervisor.durable.queries.steps import PAST
from supervisor.runtime.log import get_logger

if TYPE_CHECKING:
    from supervisor.durable.host import HostedRun
    from supervisor.durable.inferred.tree import WatchedTree

log = get_logger("worker")


class EarlierRuns:
    """Checks whether the runs before *run* recorded steps. If so, *resume* is called to create the conductor."""

    def __init__(self, run: HostedRun, tree: WatchedTree, store: Store, resume: Callable[[], object]) -> None:
        self._run = run
        self._tree = tree
        self._store = store
        self._resume = resume
        self._task: asyncio.Task[None] | None = None

    @property
    def unknown(self) -> bool:
        """Whether earlier runs may have recorded steps that this run has not checked for yet."""
        return self._tree.conductor is None and not self._tree.over and not (self._task and self._task.done())

    def begin_to_look(self) -> asyncio.Task[None]:
        """Start the check, which creates the conductor if there are recorded steps. Call it on the event loop."""
        if self._task is None:
            self._task = asyncio.Task(self._read())  # bypass the task factory: this is not a branch
        return self._task

    async def look(self) -> None:
        """Return when `begin_to_look` is done."""
        await asyncio.shield(self.begin_to_look())

    def look_in_thread(self) -> None:
        """Do what `look` does, while the calling thread waits."""
        loop = self._tree.loop
        self._store.finish(self.look()) if loop is None else finish_on(loop, self.look())

    async def close(self) -> None:
        """Wait until no query is in flight."""
        if self._task is not None and not self._task.done():
            await asyncio.wait([self._task])

    async def _read(self) -> None:
        try:
            steps = await self._store.load(self._run)
        except Exception as error:  # if the handler has steps, the first one loads them again and fails too
            log.warning("steps.unread", reason=repr(error), did="continues as if the job had no recorded steps")
            return
        if any(step.kind != PAST for step in steps) and not self._tree.over:
            self._resume()
