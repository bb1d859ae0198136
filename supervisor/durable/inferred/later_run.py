"""What happens in a run before its handler has asked for a step. Nobody knows yet whether it has any.

Branches end and time limits fire then too, and the first step may follow from that. So a later run looks for stored
steps before it lets such a thing happen. A run without stored steps remembers it, for the journal that may follow.

Always true: a handler without steps never gets a conductor. Its first run sends no statement for this, and a later run
one at most.

Elsewhere: where this is asked (branch_tasks.py, branch_threads.py, locks.py, time_limits.py, timers.py).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING

from supervisor.db.queries.steps import PAST
from supervisor.durable.host import Store, finish_on
from supervisor.runtime.log import get_logger

if TYPE_CHECKING:
    from supervisor.durable.host import HostedRun
    from supervisor.durable.inferred.tree import WatchedTree

log = get_logger("worker")


class EarlierRuns:
    """The runs of a job before *run*. *resume* gives the tree its conductor."""

    def __init__(self, run: HostedRun, tree: WatchedTree, store: Store, resume: Callable[[], object]) -> None:
        self._run = run
        self._tree = tree
        self._store = store
        self._resume = resume
        self._task: asyncio.Task[None] | None = None

    @property
    def unknown(self) -> bool:
        """Whether they may have stored steps that this run does not know of."""
        return self._tree.conductor is None and not self._tree.over and not (self._task and self._task.done())

    def begin_to_look(self) -> asyncio.Task[None]:
        """Give the tree its conductor if they have stored steps. Use it on the event loop."""
        if self._task is None:
            self._task = asyncio.Task(self._read())  # past the task factory: it is no branch
        return self._task

    async def look(self) -> None:
        """Return when `begin_to_look` is done."""
        await asyncio.shield(self.begin_to_look())

    def look_in_thread(self) -> None:
        """Do what `look` does, while the calling thread waits."""
        loop = self._tree.loop
        self._store.finish(self.look()) if loop is None else finish_on(loop, self.look())

    async def close(self) -> None:
        """Return when no statement is under way."""
        if self._task is not None and not self._task.done():
            await asyncio.wait([self._task])

    async def _read(self) -> None:
        try:
            steps = await self._store.load(self._run)
        except Exception as error:  # if the handler has steps, the first one reads them again, and fails alike
            log.warning("steps.unread", reason=repr(error), did="continues as if the job had no recorded steps")
            return
        if any(step.kind != PAST for step in steps) and not self._tree.over:
            self._resume()
