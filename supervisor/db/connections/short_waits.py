"""An async connection that waits for a quick reply without a timer.

psycopg sets a timer for each wait, which costs about a quarter of a round trip's processor time. This class waits for
the socket itself, and keeps one timer for all waits of a tenth of a second.

Always true: the driver's own `wait` handles everything except a quick reply to a statement in an open transaction. It
takes over if the reply is late, the statement does not fit into the socket's buffer, or the task is cancelled.

Elsewhere: the connections that use this (lent_connection.py).
"""

import asyncio
import contextvars
from typing import Any, Final, TypeVar, cast

from psycopg import pq
from psycopg.abc import PQGen
from psycopg.waiting import Ready, Wait

from supervisor.db.connections.server_choice import AsyncServerConnection

T = TypeVar("T")

_SHORT_S: Final = 0.1  # as often as the driver checks whether the socket was closed
_IN_TRANSACTION: Final = pq.TransactionStatus.INTRANS
_TO_READ: Final = Wait.R
_READABLE: Final = Ready.R


class _Waiter:
    """The wait in progress on one connection. Its future tells whether the socket became readable in time."""

    def __init__(self) -> None:
        self.loop = asyncio.get_running_loop()
        self._future: asyncio.Future[bool] | None = None
        self._has_timer = False

    def begin(self, descriptor: int) -> asyncio.Future[bool]:
        """Begin to wait. The caller must remove the reader."""
        if not self._has_timer:
            self.loop.call_later(_SHORT_S, self._expire, context=contextvars.Context())
            self._has_timer = True
        self._future = self.loop.create_future()
        self.loop.add_reader(descriptor, self._end, True)
        return self._future

    def _end(self, is_readable: bool) -> None:
        if self._future is not None and not self._future.done():
            self._future.set_result(is_readable)

    def _expire(self) -> None:
        self._has_timer = False
        self._end(False)


class _Resumed:
    """Presents a generator that is waiting for *wanted* as if it had not started. It first raises *error*, if any."""

    def __init__(self, gen: PQGen[Any], wanted: object, error: BaseException | None) -> None:
        self._gen = gen
        self._wanted = wanted
        self._error = error

    def __next__(self) -> object:
        error, self._error = self._error, None
        if error is not None:
            raise error  # the driver cancels the statement, and then resumes the generator to read the reply
        return self._wanted

    def send(self, ready: Any) -> object:
        self._wanted = self._gen.send(ready)
        return self._wanted


class ShortWaits(AsyncServerConnection):
    """The connection class. It waits as described above only on the event loop that has created it."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self._waiter = _Waiter()

    async def wait(self, gen: PQGen[T], *limits: Any, **named: Any) -> T:
        """Run the driver's generator *gen*, and return its value."""
        session, loop = self.pgconn, asyncio.get_running_loop()
        starts_statement = session.transaction_status == _IN_TRANSACTION and not session.pipeline_status
        if starts_statement and loop is self._waiter.loop and not limits and not named:
            descriptor, cancelled = session.socket, None
            try:
                wanted = next(gen)
                while wanted == _TO_READ:
                    readable = self._waiter.begin(descriptor)
                    try:
                        if not await readable:
                            break
                    except asyncio.CancelledError as error:
                        cancelled = error
                        break
                    finally:
                        loop.remove_reader(descriptor)
                    wanted = gen.send(_READABLE)
            except StopIteration as end:
                found: T = end.value
                return found
            if cancelled is not None and self.closed:
                raise cancelled
            gen = cast("PQGen[T]", _Resumed(gen, wanted, cancelled))
        found = await super().wait(gen, *limits, **named)
        return found
