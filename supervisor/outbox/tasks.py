"""Stops tasks that call a broker's client."""

import asyncio
from collections.abc import Collection
from typing import Any, Final

_CANCEL_EVERY_S: Final = 1.0


async def cancel_until_done(tasks: Collection[asyncio.Task[Any]]) -> None:
    """Cancel *tasks* until they have ended. Once is not enough, because a client may drop a cancellation."""
    while running := [task for task in tasks if task.cancel()]:
        await asyncio.wait(running, timeout=_CANCEL_EVERY_S)
    await asyncio.gather(*tasks, return_exceptions=True)
