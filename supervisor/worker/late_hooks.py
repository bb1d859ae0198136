"""Calls the start hooks that a step needs in a test or a dry run, which has started only those of its handler."""

import asyncio
import math
from collections.abc import Iterable
from typing import Any

from supervisor.model.hooks import Hooks, StartHook
from supervisor.worker.hooks import RunningHooks


class LateHooks:
    """The hooks that one run has started for its steps. Use it on the event loop of those steps."""

    running: RunningHooks | None = None

    async def load(self, wanted: Iterable[StartHook[Any]], made: dict[StartHook[Any], Any]) -> None:
        """Call those of the *wanted* hooks that have no value in *made*, and add their values."""
        if self.running is None:
            self.running, self._turn = RunningHooks(asyncio.to_thread), asyncio.Lock()
            self.running.made = made
        for hook in wanted:
            if hook not in made:
                await self.load(hook.takes.values(), made)
                async with self._turn:
                    await self.running.start(Hooks([hook], [], []), one_run=True)

    async def stop(self) -> None:
        """Run their teardown."""
        running, self.running = self.running, None
        if running is not None:
            await running.stop(lambda: math.inf)
