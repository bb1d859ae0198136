"""A small connection pool for producer libraries whose callers do not pass a connection.

Always true: it starts no thread and connects lazily. A forked child opens its own connections.
"""

import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

import psycopg

from supervisor.core.db.connections.dashboard_pool import has_pending_data
from supervisor.core.db.connections.link import connect_sync, first_line, service_conninfo
from supervisor.errors import DatabaseUnavailable

_MAX_CONNECTIONS: Final = 4
_CONNECT_TIMEOUT_S: Final = 5.0
_STATEMENT_TIMEOUT_S: Final = 60.0


class ClientPool:
    """A few autocommit connections to *url*, which PostgreSQL shows as *name*."""

    def __init__(self, url: str, name: str) -> None:
        self._conninfo = service_conninfo(url, name, _CONNECT_TIMEOUT_S)
        self._reset()
        if hasattr(os, "register_at_fork"):
            os.register_at_fork(after_in_child=self._reset)

    def _reset(self) -> None:
        self._idle: list[psycopg.Connection] = []
        self._semaphore = threading.Semaphore(_MAX_CONNECTIONS)

    @contextmanager
    def connection(self) -> Iterator[psycopg.Connection]:
        """Lend a connection. Raises DatabaseUnavailable if there is none, or if it breaks."""
        with self._semaphore:
            conn = self._take()
            try:
                yield conn
            except BaseException as error:
                broken = conn.broken and isinstance(error, psycopg.Error)
                conn.close()  # a signal may have interrupted a statement
                if broken:
                    raise DatabaseUnavailable(first_line(error), unsure=True) from error
                raise
            self._idle.append(conn)

    def close(self) -> None:
        """Close the idle connections."""
        while self._idle:
            self._idle.pop().close()

    def _take(self) -> psycopg.Connection:
        with suppress(IndexError):  # none is idle
            while has_pending_data(conn := self._idle.pop()):
                conn.close()
            return conn
        return connect_sync(self._conninfo, statement_timeout_s=_STATEMENT_TIMEOUT_S)
