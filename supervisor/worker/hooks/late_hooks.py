"""Calls the start hooks that a step needs in a test or a dry run, which has started only those of its handler."""

import asyncio
import math
from collections.abc import Iterable
from typing import Any

from supervisor.model.hooks import Hooks, StartHook
from supervisor.worker.hooks.running_hooks import RunningHooks


class LateHooks:
    """The hooks that one run has started for its steps. Use it on the event loop of those steps."""

    running: RunningHooks | None = None

    async def load(self, hooks: Iterable[StartHook[Any]], values: dict[StartHook[Any], Any]) -> None:
        """Call those of *hooks* that are not in *values*, and add their values to it."""
        if self.running is None:
            self.running = RunningHooks(asyncio.to_thread)
            self._lock = asyncio.Lock()
            self.running.start_values = values
        for hook in hooks:
            if hook not in values:
                await self.load(hook.takes.values(), values)
                async with self._lock:
                    await self.running.start(Hooks([hook], [], []), one_run=True)

    async def stop(self) -> None:
        """Run their teardown."""
        running, self.running = self.running, None
        if running is not None:
            await running.stop(lambda: math.inf)
