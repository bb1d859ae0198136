"""The adapter for asyncpg: a Connection, or a connection from its pool.

Arguments are only texts and numbers, so the caller's codecs (`set_type_codec("jsonb", ...)`) have no effect. Rows are
read by position, so any `record_class` works. Outside of a transaction asyncpg commits each statement, and so a job is
committed at once.
"""

from __future__ import annotations

import asyncio
from contextlib import AbstractAsyncContextManager, suppress
from typing import TYPE_CHECKING, Any

from asyncpg.connection import Connection as Plain
from asyncpg.exceptions import InterfaceError
from asyncpg.pool import PoolConnectionProxy

from supervisor.adapters.base import IN_TRANSACTION, AsyncAdapter
from supervisor.adapters.operation import AwaitNotification, Listen, Unlisten, keeps_session
from supervisor.errors import InvalidJob
from supervisor.runtime import direct_hosts

if TYPE_CHECKING:
    from supervisor.adapters.operation import DriverInstruction, Rows, Statement


def adapt(conn: object) -> AsyncpgAdapter | None:
    """The adapter for *conn*. None if it is not a connection of asyncpg."""
    if not isinstance(conn, Plain | PoolConnectionProxy):
        return None
    found: Any = conn
    try:
        closed = found.is_closed()
    except InterfaceError:
        raise InvalidJob("conn", "is an asyncpg connection that was released back to its pool") from None
    if closed:
        raise InvalidJob("conn", "is an asyncpg connection that is closed")
    return AsyncpgAdapter(found)


class AsyncpgAdapter(AsyncAdapter):
    """A connection of asyncpg."""

    def __init__(self, conn: Any) -> None:
        self._conn = conn
        self._news = asyncio.Event()
        self._listens = self._added = False

    @property
    def driver(self) -> Any:
        return self._conn

    @property
    def in_transaction(self) -> bool:
        return bool(self._conn.is_in_transaction())

    @property
    def listener(self) -> AsyncpgAdapter:
        return self

    @property
    def deaf(self) -> str | None:
        return IN_TRANSACTION if self.in_transaction else None

    async def fetch(self, statement: Statement) -> Rows:
        return list(await self._conn.fetch(statement.dollars, *statement.args))

    def block(self) -> AbstractAsyncContextManager[Any]:
        # asyncpg's transaction() raises if the caller has begun a transaction with a plain BEGIN.
        block: AbstractAsyncContextManager[Any] = self.by_hand() if self.in_transaction else self._conn.transaction()
        return block

    async def _take_driver(self, instruction: DriverInstruction) -> bool | None:
        match instruction:
            case Listen(channel):
                self._listens = await self._keeps_session()
                if self._listens:
                    await self._conn.add_listener(channel, self._heard)
                self._added = self._listens
                return self._listens
            case AwaitNotification(seconds):
                with suppress(TimeoutError):
                    async with asyncio.timeout(seconds):
                        await self._news.wait()
                self._news.clear()
            case Unlisten(channel):
                try:
                    await self._conn.remove_listener(channel, self._heard)
                    if self._listens and not self._added:  # LISTEN may have reached the server without asyncpg noticing
                        await self._conn.execute(f'unlisten "{channel}"')
                except BaseException:
                    self._conn.terminate()
                    raise
            case _:
                await super()._take_driver(instruction)
        return None

    async def _keeps_session(self) -> bool:
        if (await self.fetch(keeps_session(self._conn.get_server_pid(), "", 0)))[0][0]:
            return True
        if not hasattr(self._conn, "add_query_logger"):  # before asyncpg 0.29
            return False
        # asyncpg reveals the address (a path, or a host and a port) only to query loggers.
        logged: asyncio.Queue[Any] = asyncio.Queue()
        self._conn.add_query_logger(logged.put_nowait)
        try:
            await self._conn.execute("select")
        finally:
            self._conn.remove_query_logger(logged.put_nowait)
        address = (await logged.get()).conn_addr
        return direct_hosts.has(*address) if isinstance(address, tuple) else direct_hosts.has(address, 0)

    def _heard(self, *_: object) -> None:
        self._news.set()
