"""The connection on which a supervisor receives notifications (LISTEN).

    connecting -> listening -> (probe fails, connection breaks) -> connecting ...

After each LISTEN, the listener calls its owner, which polls the database for jobs that were enqueued while nothing was
listening.

A self-test sends one notification through the queue's URL, as producers do, and waits for it. This detects a pooler in
transaction mode, which accepts LISTEN but delivers only the connection's own notifications. It also detects a URL that
points to another database.

Always true: `run` returns only by cancellation. A broken connection is never reused. A regular probe detects a
half-open connection, even if keepalives do not, and a server that no longer accepts writes.

Elsewhere: what a notification means (service/parent/dispatch/waker.py).
"""

import asyncio
import contextlib
import secrets
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Final, NoReturn

import psycopg
from psycopg import AsyncConnection, sql
from psycopg.rows import tuple_row

from supervisor.core.db.connections.link import (
    await_or_close,
    check_writable,
    connect,
    first_line,
    is_pooled,
    service_conninfo,
)
from supervisor.core.db.schema.naming import identity_async
from supervisor.core.db.statements import channel
from supervisor.errors import DatabaseUnavailable

SELF_TEST_S: Final = 3.0
PING_EVERY_S: Final = 10.0
PING_TIMEOUT_S: Final = 3.0
LISTEN_URL_REMEDY: Final = (
    "set SUPERVISOR_LISTEN_DATABASE_URL, or the entry in SUPERVISOR_LISTEN_DATABASES, to the direct URL of the "
    "queue's database"
)
_SELF_TEST_PREFIX: Final = "self-test "  # listeners of earlier releases recognize it too
_MAX_UNLISTEN_ATTEMPTS: Final = 50
_RECONNECT_DELAYS_S: Final = (0.05, 0.2, 0.5, 1.0, 2.0)


def self_test_payload() -> str:
    """A unique payload for a test notification. All other listeners ignore it."""
    return _SELF_TEST_PREFIX + secrets.token_hex(8)


async def listen(conn: AsyncConnection, name: str) -> int:
    """LISTEN on the channel *name*. Return the process id of the session that listens."""
    return await _execute_pair(conn, sql.SQL("listen {}; select pg_backend_pid()").format(sql.Identifier(name)))


async def unlisten(conn: AsyncConnection, name: str, backend_pid: int) -> None:
    """Undo `listen` behind a pooler, in the session with the process id *backend_pid*.

    The pooler may assign another session to each transaction, so this retries until it reaches the right one. Otherwise
    the pooler would log a warning for every notification, for as long as it keeps the session.
    """
    statements = sql.SQL("unlisten {}; select pg_backend_pid()").format(sql.Identifier(name))
    for _ in range(_MAX_UNLISTEN_ATTEMPTS):
        if await _execute_pair(conn, statements) == backend_pid:
            return
        await asyncio.sleep(0.02)


@contextlib.asynccontextmanager
async def listening(conn: AsyncConnection, name: str, timeout_s: float) -> AsyncIterator[None]:
    """Listen on the channel *name* during the block. The caller closes *conn* afterwards."""
    backend_pid = await await_or_close(conn, listen(conn, name), timeout_s)
    try:
        yield
    finally:
        if is_pooled(conn) and not conn.closed:
            with contextlib.suppress(psycopg.Error, TimeoutError):  # do not mask the block's own error
                await await_or_close(conn, unlisten(conn, name, backend_pid), timeout_s)


async def describe_wrong_database(conn: AsyncConnection, queue_conn: AsyncConnection, schema: str) -> str | None:
    """Describe where *conn* points if that is not the database of *queue_conn*. Otherwise return None."""
    actual, expected = [
        await await_or_close(connection, identity_async(connection, schema), PING_TIMEOUT_S)
        for connection in (conn, queue_conn)
    ]
    return actual.describe_difference(expected)


async def _execute_pair(conn: AsyncConnection, statements: sql.Composed) -> int:
    """Send two statements at once, so that a pooler sends both to one session. Return the answer of the second."""
    async with conn.cursor(row_factory=tuple_row) as cursor:
        await cursor.execute(statements, prepare=False)
        cursor.nextset()
        row = await cursor.fetchone()
        return int(row[0]) if row else 0


class Listener:
    """Listens on the channel of a schema, and reconnects whenever the connection is lost.

    Args:
        on_notice: Called with the payload of each notification.
        on_listening: Awaited each time LISTEN has become active, before the first wait. It should poll for jobs.
        on_lost: Called with the reason each time the connection is lost or cannot be opened.
        on_self_test_failed: Called when the self-test fails. The cause is `wrong_database`, or a pooler.
        around_batch: Entered while several notifications that have arrived at once are delivered.
        suffix: Added to the name of the schema's channel.
        queue_url: The queue's connection string, if *conninfo* is a separate one for LISTEN.

    Attributes:
        wrong_database: A description of where *conninfo* points, if the last self-test found another database there.
    """

    def __init__(
        self,
        conninfo: str,
        schema: str,
        *,
        name: str,
        connect_timeout_s: float,
        on_notice: Callable[[str], None],
        on_listening: Callable[[], Awaitable[None]],
        on_lost: Callable[[str], None],
        on_self_test_failed: Callable[[], None],
        around_batch: Callable[[], contextlib.AbstractContextManager[None]] = contextlib.nullcontext,
        suffix: str = "",
        queue_url: str | None = None,
    ) -> None:
        self._conninfo = service_conninfo(conninfo, name, connect_timeout_s)
        self._queue_conninfo = service_conninfo(queue_url or conninfo, "pg-supervisor self-test", connect_timeout_s)
        self._has_separate_url = queue_url not in (None, conninfo)
        self._schema = schema
        self.wrong_database: str | None = None
        self._connect_timeout_s = connect_timeout_s
        self._channel = channel(schema) + suffix
        self._on_notice = on_notice
        self._on_listening = on_listening
        self._on_lost = on_lost
        self._on_self_test_failed = on_self_test_failed
        self._batch_context = around_batch
        self.listening = False

    async def run(self) -> None:
        """Listen until cancelled."""
        failures = 0
        while True:
            try:
                conn = await self._connect(self._conninfo)
                try:
                    await self._listen(conn)
                    failures = 0
                finally:
                    if self.listening:
                        failures = 0
                    self.listening = False
                    with contextlib.suppress(psycopg.Error, OSError):
                        await conn.close()
            except DatabaseUnavailable as error:
                self._on_lost(error.reason)
            except (psycopg.Error, TimeoutError, OSError) as error:
                self._on_lost(first_line(error) or "no answer to the probe")
            pause = _RECONNECT_DELAYS_S[min(failures, len(_RECONNECT_DELAYS_S) - 1)]
            failures += 1
            await asyncio.sleep(pause)

    async def _connect(self, conninfo: str) -> AsyncConnection:
        return await connect(conninfo, statement_timeout_s=PING_TIMEOUT_S, connect_timeout_s=self._connect_timeout_s)

    async def _listen(self, conn: AsyncConnection) -> None:
        nonce = self_test_payload()
        async with listening(conn, self._channel, PING_TIMEOUT_S):
            async with await self._connect(self._queue_conninfo) as sender:
                if self._has_separate_url:
                    self.wrong_database = await describe_wrong_database(conn, sender, self._schema)
                notify = sender.execute("select pg_notify(%s, %s)", (self._channel, nonce))
                await await_or_close(sender, notify, PING_TIMEOUT_S)
            if not self.wrong_database and await self._await_self_test(conn, nonce):
                await self._serve(conn)
            self._on_self_test_failed()
        # No notification will arrive, so polling has to find the jobs. Try again with a new connection in a minute.
        await asyncio.sleep(60)

    async def _serve(self, conn: AsyncConnection) -> NoReturn:
        self.listening = True
        # The driver passes on notifications that arrive together with the answer to a ping.
        conn.add_notify_handler(lambda notice: self._deliver(notice.payload))
        await self._on_listening()
        while True:
            await self._deliver_for(PING_EVERY_S, conn)
            # It is not enough that the server answers. If it has become a standby, no notifications come from it.
            await await_or_close(conn, check_writable(conn), PING_TIMEOUT_S)

    async def _deliver_for(self, seconds: float, conn: AsyncConnection) -> None:
        """Deliver notifications for *seconds*, directly from the socket's read callback to minimize latency."""
        loop = asyncio.get_running_loop()
        ended: asyncio.Future[None] = loop.create_future()
        pgconn, descriptor = conn.pgconn, conn.fileno()

        def stop_waiting() -> None:
            if not ended.done():
                ended.set_result(None)

        def on_readable() -> None:
            try:
                pgconn.consume_input()
                notices = list(iter(pgconn.notifies, None))
                with self._batch_context() if len(notices) > 1 else contextlib.nullcontext():
                    for notice in notices:
                        self._deliver(notice.extra.decode())
            except Exception as error:
                loop.remove_reader(descriptor)
                if not ended.done():
                    ended.set_exception(error)

        timer = loop.call_later(seconds, stop_waiting)
        loop.add_reader(descriptor, on_readable)
        on_readable()  # notifications may have arrived in one packet with the answer to the last probe
        try:
            await ended
        finally:
            timer.cancel()
            loop.remove_reader(descriptor)

    async def _await_self_test(self, conn: AsyncConnection, nonce: str) -> bool:
        received = False
        deadline = time.monotonic() + SELF_TEST_S
        while not received and time.monotonic() < deadline:
            # Do not leave this loop early: notifications that came in the same packet would be lost.
            async for notice in conn.notifies(timeout=max(0.0, deadline - time.monotonic()), stop_after=1):
                received = received or notice.payload == nonce
                self._deliver(notice.payload)
        return received

    def _deliver(self, payload: str) -> None:
        if not payload.startswith(_SELF_TEST_PREFIX):
            self._on_notice(payload)
