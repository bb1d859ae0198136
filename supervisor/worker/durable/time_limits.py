"""Lets an `asyncio.timeout` that has fired in an earlier run fire again, however soon its block ends this time.

Python has no hook for the end of that block, so `Timeout.__aexit__` is wrapped, when the first later run begins.
`wait`, and `wait_for` before Python 3.12, need no such care: they wait for tasks, whose ends have their turns.

Elsewhere: the limit itself (`Timer` in call.py).
"""

from __future__ import annotations

import asyncio
from functools import cache, wraps
from typing import Any

from supervisor.worker.durable.call import Hold, Timer


class AtLimit(Hold):
    """A branch that has come to the end of the block of *timer*."""

    def __init__(self, timer: Timer) -> None:
        super().__init__(timer.branch)
        self._timer = timer

    @property
    def is_late(self) -> bool:
        """Whether the timer is about to fire. That cancels this call. Ask when the timer was looked up."""
        step = self._timer.step
        return step is not None and step.state == "failed" and bool(step.seen) and step.again != "next"


@cache
def watch_time_limits() -> None:
    """Let blocks wait for their time limits from now on."""
    leave = asyncio.Timeout.__aexit__

    @wraps(leave)
    async def in_turn(limit: Any, kind: Any, error: Any, trace: Any) -> None:
        timer = limit._timeout_handler
        if type(timer) is Timer and error is None and not timer.delivered:
            try:
                await _until_decided(timer)
            except asyncio.CancelledError as cancelled:
                await leave(limit, type(cancelled), cancelled, cancelled.__traceback__)
                raise
        await leave(limit, kind, error, trace)

    asyncio.Timeout.__aexit__ = in_turn  # type: ignore[method-assign, assignment]


async def _until_decided(timer: Timer) -> None:
    tree = timer.branch.tree
    if tree.earlier is None:
        return
    if tree.earlier.unknown:
        await tree.earlier.look()
    conductor = tree.conductor
    if conductor is None or not conductor.orders:
        return
    call = AtLimit(timer)
    if not conductor.loaded or conductor.journal.wanted is not None or call.is_late:
        await conductor.in_turn(call)
