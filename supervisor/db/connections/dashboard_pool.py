"""The dashboard's few connections. All pages share them, and each question holds one connection while it runs.

    page --ask(question)--> waits for its turn --> a thread sends it over a connection --> answer
                              |                        |
                              no turn in time:         no answer in time: the connection is
                              an error                 closed without asking the server

A question is a plain function of db/queries (dashboard.py, status.py or operator.py), so the command line and the
dashboard use the same code. Each question runs in a transaction with a time limit. Questions that only read run in a
read-only transaction, so that a page cannot change anything by accident.

Always true: there are never more than *size* connections. A connection that failed or did not answer is not used again.
Every error is a SupervisorError with a text of one line. No caller waits longer than about three statement timeouts and
one connection attempt.

Elsewhere: the connections of the service itself (link.py).
"""

import asyncio
import select
import time
from collections.abc import Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any, Concatenate, Final, ParamSpec, TypeAlias, TypeVar

import psycopg
from psycopg import AsyncConnection, Connection

from supervisor.db.connections.link import connect, connect_sync, service_conninfo
from supervisor.db.connections.service_connection import hang_up
from supervisor.db.queries.depths import PLANS
from supervisor.db.queries.operator import refusals
from supervisor.db.schema import naming
from supervisor.errors import DatabaseUnavailable

Conn: TypeAlias = Connection
"""The type of a question's connection, for layers that do not import the driver."""

P = ParamSpec("P")
T = TypeVar("T")

_IDLE_S: Final = 30.0
_GRACE_S: Final = 1.0
_IDLE: Final = psycopg.pq.TransactionStatus.IDLE
_BEGIN: Final = (
    PLANS + ", set_config('statement_timeout', %s, true), set_config('lock_timeout', %s, true), "
    "set_config('idle_in_transaction_session_timeout', '10s', true), set_config('transaction_read_only', %s, true)"
)


class DashboardPool:
    """Answers questions about one schema of one database.

    Args:
        size: The most connections that may be open.
        statement_timeout_s: How long the server may work on one statement of a page.
        read_only: Refuse commands that change something.
        name: Refuse a database that has another name than this.
    """

    def __init__(
        self,
        conninfo: str,
        schema: str,
        *,
        size: int = 4,
        statement_timeout_s: float,
        connect_timeout_s: float,
        read_only: bool = False,
        name: str | None = None,
    ) -> None:
        self.schema = schema
        self._conninfo = service_conninfo(conninfo, "pg-supervisor dashboard", connect_timeout_s)
        self._name = name
        self._size = size
        self._statement_timeout_s = statement_timeout_s
        self._connect_timeout_s = connect_timeout_s
        self._read_only = read_only
        self._idle: list[tuple[float, Connection]] = []
        self._busy: set[Connection] = set()
        self._turn = asyncio.Semaphore(size)
        self._threads = ThreadPoolExecutor(max_workers=size, thread_name_prefix="desk")
        self._tidying: asyncio.TimerHandle | None = None
        self._closed = False

    async def look(
        self, question: Callable[Concatenate[Connection, str, P], T], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """Call *question* with a connection and the schema, and return its answer. It cannot change anything.

        Raises:
            DatabaseUnavailable: The question got no connection, no turn or no answer in time.
            SchemaMissing: The database is not migrated.
            StatementRefused: The server refused a statement.
        """
        return await self._ask(True, lambda conn: question(conn, self.schema, *args, **kwargs))

    async def command(
        self, action: Callable[Concatenate[Connection, str, P], T], *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """Call *action*, which may change something, as `look` does. It is committed when this returns."""
        return await self._ask(self._read_only, lambda conn: action(conn, self.schema, *args, **kwargs))

    async def examine(self, work: Callable[[AsyncConnection], Coroutine[Any, Any, T]]) -> T:
        """Call *work* with an async connection of its own, and return its answer. Errors are those of `look`."""
        with refusals(self.schema):
            async with await connect(
                self._conninfo,
                statement_timeout_s=self._statement_timeout_s,
                connect_timeout_s=self._connect_timeout_s,
            ) as conn:
                return await work(conn)

    async def _ask(self, read_only: bool, question: Callable[[Connection], T]) -> T:
        if self._closed:
            raise DatabaseUnavailable("the dashboard is stopping")
        try:
            async with asyncio.timeout(self._statement_timeout_s + _GRACE_S):
                await self._turn.acquire()
        except TimeoutError:
            raise DatabaseUnavailable(
                f"{self._size} of {self._size} connections are busy with queries that have not returned"
            ) from None
        held: list[Connection] = []
        work = asyncio.get_running_loop().run_in_executor(self._threads, self._answer, read_only, question, held)
        work.add_done_callback(self._answered)  # the turn ends with the thread's work, even if the caller has given up
        patience_s = 2 * self._statement_timeout_s + self._connect_timeout_s + _GRACE_S
        if not (await asyncio.wait({work}, timeout=patience_s))[0]:
            for conn in held:
                hang_up(conn)
            raise DatabaseUnavailable(f"no answer within {patience_s:g} s", unsure=not read_only)
        return work.result()

    def _answered(self, work: asyncio.Future[Any]) -> None:
        self._turn.release()
        if not work.cancelled():
            work.exception()  # read it, or asyncio logs it; the caller gets it too unless it has given up
        if self._idle and self._tidying is None:
            self._tidying = asyncio.get_running_loop().call_later(_IDLE_S, self._tidy)

    # ---- in a thread

    def _answer(self, read_only: bool, question: Callable[[Connection], T], held: list[Connection]) -> T:
        with refusals(self.schema):
            conn = self._take()
            held.append(conn)
            self._busy.add(conn)
            try:
                with conn.transaction():
                    limit = f"{int(self._statement_timeout_s * 1000)}ms"
                    conn.execute(_BEGIN, (limit, limit, "on" if read_only else "off"))
                    if self._name is not None:
                        naming.identity(conn, self.schema).require(self._name, self.schema)
                    return question(conn)
            finally:
                self._busy.discard(conn)
                if self._closed or conn.closed or conn.info.transaction_status != _IDLE:
                    conn.close()
                else:
                    self._idle.append((time.monotonic(), conn))

    def _take(self) -> Connection:
        while self._idle:
            _, conn = self._idle.pop()
            if not stirs(conn):
                return conn
            conn.close()
        return connect_sync(self._conninfo, statement_timeout_s=self._statement_timeout_s)

    # ---- closing connections

    def _tidy(self) -> None:
        """Close connections that have not been used for a while."""
        self._tidying = None
        now = time.monotonic()
        for one in self._idle[:]:
            if now - one[0] >= _IDLE_S:
                with suppress(ValueError):  # a thread has just taken it
                    self._idle.remove(one)
                    one[1].close()
        if self._idle:
            self._tidying = asyncio.get_running_loop().call_later(_IDLE_S, self._tidy)

    async def close(self) -> None:
        """Close every connection. Questions that are still running get no answer."""
        self._closed = True
        if self._tidying is not None:
            self._tidying.cancel()
        idle, self._idle = self._idle, []
        for _, conn in idle:
            conn.close()
        for conn in tuple(self._busy):
            hang_up(conn)
        self._threads.shutdown(wait=False)


def stirs(conn: Connection) -> bool:
    """Whether data has arrived on an idle connection. Usually this means that the server has closed it."""
    try:
        return bool(select.select([conn.fileno()], [], [], 0)[0])
    except (OSError, ValueError, psycopg.Error):
        return True
