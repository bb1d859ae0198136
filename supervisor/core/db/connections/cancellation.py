"""Keeps older releases of psycopg from losing the cancellation of a task.

Before 3.3.6, psycopg waits with `asyncio.wait_for`. In Python 3.11, that drops a cancellation which coincides with data
from the server. A job would keep running after its timeout, and a supervisor would not stop.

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


async def connect_cancellably(connecting: Awaitable[C]) -> C:
    """Await a new connection. If the driver has dropped a cancellation meanwhile, close it and raise that."""
    task = asyncio.current_task()
    conn = None
    assert task is not None
    cancel_count = task.cancelling()
    try:
        conn = await connecting
    finally:
        if DRIVER_LOSES_CANCELLATIONS and task.cancelling() > cancel_count:
            if conn is not None:
                conn.pgconn.finish()
            raise asyncio.CancelledError
    return conn


def cancellable(gen: G) -> G:
    """Wrap psycopg's generator *gen* so that it raises CancelledError after a wait that dropped a cancellation."""
    return cast("G", _Cancellable(gen))


class _Cancellable:
    """Unlike a generator, this can resume after raising. psycopg does that to wait for the cancelled statement."""

    def __init__(self, gen: Generator[Any, Any, Any]) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._gen = gen
        self._task = task
        self._cancel_count = 0

    def __next__(self) -> Any:
        self._cancel_count = self._task.cancelling()
        return next(self._gen)

    def send(self, ready: Any) -> Any:
        if self._task.cancelling() > self._cancel_count:
            raise asyncio.CancelledError
        return self._gen.send(ready)
