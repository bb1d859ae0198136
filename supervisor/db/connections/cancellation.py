"""Keeps older releases of psycopg from losing the cancellation of a task.

Before release 3.3.6 the driver waits by `asyncio.wait_for`. In Python 3.11, that drops a cancellation which comes
together with data from the server. A job would run on after its timeout, and a service would not stop.

Elsewhere: the connections that use this (server_choice.py, service_connection.py).
"""

import asyncio
import sys
from collections.abc import Awaitable, Generator
from typing import Any, Final, TypeVar, cast

from psycopg import AsyncConnection, waiting

G = TypeVar("G", bound=Generator[Any, Any, Any])
C = TypeVar("C", bound=AsyncConnection[Any])

DRIVER_LOSES_CANCELLATIONS: Final = sys.version_info < (3, 12) and hasattr(waiting, "wait_for")


async def cancellably(connecting: Awaitable[C]) -> C:
    """Await a new connection. If the driver has dropped a cancellation meanwhile, close it and raise that."""
    task, conn = asyncio.current_task(), None
    assert task is not None
    known = task.cancelling()
    try:
        conn = await connecting
    finally:
        if DRIVER_LOSES_CANCELLATIONS and task.cancelling() > known:
            if conn is not None:
                conn.pgconn.finish()
            raise asyncio.CancelledError
    return conn


def cancellable(gen: G) -> G:
    """The driver's generator *gen*, but it raises CancelledError after a wait that has dropped a cancellation."""
    return cast("G", _Cancellable(gen))


class _Cancellable:
    """Unlike a generator it can go on after it has raised: the driver then waits for the cancelled statement to end."""

    def __init__(self, gen: Generator[Any, Any, Any]) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._gen = gen
        self._task = task
        self._known = 0

    def __next__(self) -> Any:
        self._known = self._task.cancelling()
        return next(self._gen)

    def send(self, ready: Any) -> Any:
        if self._task.cancelling() > self._known:
            raise asyncio.CancelledError
        return self._gen.send(ready)
