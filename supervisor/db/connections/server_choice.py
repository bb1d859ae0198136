"""Connects to the writable server among the hosts of a connection string.

    address --read again from its file--> one attempt per host and IP address --> the first server that accepts writes

libpq's `target_session_attrs=read-write` relies on what the server reports at connection time. A pooler repeats the
report from its own first connection, so after a promotion it reports a standby until it is reloaded. This module
therefore queries each server instead.

Always true: each attempt gets the whole `connect_timeout`, so an unresponsive host takes no time from the next one. A
server that was unreachable or read-only is tried last for a minute. A connection string from a file is read again for
each connection, because passwords and tokens may be rotated.

Elsewhere: the settings of a session (link.py); where a connection string comes from (settings/, runtime/secrets.py).
"""

import asyncio
import os
import time
import weakref
from collections.abc import Generator, Iterable, Mapping
from functools import cache
from typing import Any, Final, NamedTuple, Self

import psycopg
from psycopg import AsyncConnection, Connection, pq
from psycopg.conninfo import conninfo_attempts, conninfo_attempts_async, conninfo_to_dict, make_conninfo
from psycopg.rows import tuple_row

from supervisor.db.connections.cancellation import DRIVER_LOSES_CANCELLATIONS, cancellable, cancellably
from supervisor.runtime import secrets

_PUT_OFF_S: Final = 60.0
_CONNECT_S: Final = 10.0
_WRITES: Final = ("read-write", "primary")
REFUSES: Final = "select current_setting('transaction_read_only')::bool"
"""Asks whether the server refuses writes, because it is a standby or set to read-only."""
_READ_ONLY: Final = "session is read-only"
# The parameters that a libpq service file can add to an address, and that matter for the choice of a server.
_OF_SERVICE: Final = ("host", "hostaddr", "port", "target_session_attrs", "load_balance_hosts", "connect_timeout")

_Place = tuple[str, str, str]
_failed_at: dict[_Place, float] = {}
_opened: Final[weakref.WeakSet[Connection[Any] | AsyncConnection[Any]]] = weakref.WeakSet()


class _Target(NamedTuple):
    """What to connect to, and whether the server must accept writes."""

    parameters: dict[str, Any]
    writes: bool
    timeout_s: float


class ServerConnection(Connection[tuple[Any, ...]]):
    """A psycopg connection that selects the writable server."""

    @classmethod
    def connect(cls, conninfo: str = "", **options: Any) -> Self:
        """Connect like psycopg. If *conninfo* requires a writable server, query each candidate to find it."""
        target, options = _target(conninfo, options)
        errors: list[psycopg.Error] = []
        for attempt in _in_order(conninfo_attempts(target.parameters)):
            try:
                conn = super().connect(make_conninfo("", **attempt), **options)
                _opened.add(conn)
                if target.writes:
                    try:
                        cursor = conn.cursor(row_factory=tuple_row)
                        _judge(cursor.execute(REFUSES, prepare=False).fetchone())
                        conn.rollback()
                    except BaseException:
                        conn.close()
                        raise
            except psycopg.Error as error:
                errors.append(_noted(attempt, error))
            else:
                _failed_at.pop(_place(attempt), None)
                return conn
        raise _summary(errors)


class AsyncServerConnection(AsyncConnection[tuple[Any, ...]]):
    """The async form of `ServerConnection`."""

    @classmethod
    async def connect(cls, conninfo: str = "", **options: Any) -> Self:
        """Do what `ServerConnection.connect` does."""
        target, options = _target(conninfo, options)
        errors: list[psycopg.Error] = []
        for attempt in _in_order(await conninfo_attempts_async(target.parameters)):
            try:
                # psycopg's timeout covers only connecting. This one also covers the query for writability.
                async with asyncio.timeout(target.timeout_s + 1):
                    conn = await cancellably(super().connect(make_conninfo("", **attempt), **options))
                    _opened.add(conn)
                    if target.writes:
                        try:
                            cursor = conn.cursor(row_factory=tuple_row)
                            _judge(await (await cursor.execute(REFUSES, prepare=False)).fetchone())
                            await conn.rollback()
                        except BaseException:
                            conn.pgconn.finish()
                            raise
            except TimeoutError:
                silent = psycopg.errors.ConnectionTimeout(f"no answer within {target.timeout_s:g} s")
                errors.append(_noted(attempt, silent))
            except psycopg.Error as error:
                errors.append(_noted(attempt, error))
            else:
                _failed_at.pop(_place(attempt), None)
                return conn
        raise _summary(errors)

    if DRIVER_LOSES_CANCELLATIONS:

        async def wait(self, gen: Generator[Any, Any, Any], *limits: Any, **named: Any) -> Any:
            """Wait as the driver does, but lose no cancellation."""
            return await super().wait(cancellable(gen), *limits, **named)


def open_sockets() -> list[int]:
    """Return the file descriptors of this process's open connections of these two classes."""
    return [conn.fileno() for conn in list(_opened) if not conn.closed]


def _target(conninfo: str, options: Mapping[str, Any]) -> tuple[_Target, dict[str, Any]]:
    """Return the parameters of the connection, and those *options* that are meant for the driver."""
    known = _keywords()
    parameters = {
        **_renewed(conninfo_to_dict(conninfo)),
        **{key: value for key, value in options.items() if key in known and value is not None},
    }
    if "service" in parameters or "PGSERVICE" in os.environ:
        parameters |= {key: value for key, value in _with_service(parameters).items() if key not in parameters}
    wanted = parameters.get("target_session_attrs") or os.environ.get("PGTARGETSESSIONATTRS")
    writes = wanted in _WRITES
    if writes:
        parameters["target_session_attrs"] = "any"
    timeout_s = float(parameters.setdefault("connect_timeout", str(round(_CONNECT_S))))
    return _Target(parameters, writes, timeout_s), {key: value for key, value in options.items() if key not in known}


@cache
def _keywords() -> frozenset[str]:
    return frozenset(option.keyword.decode() for option in pq.Conninfo.get_defaults())


def _renewed(parameters: dict[str, Any]) -> dict[str, Any]:
    """If the connection string came from a file, replace its original values in *parameters* with the current ones."""
    for source in secrets.sources():
        first = {key: value for key, value in conninfo_to_dict(source.first).items() if key != "client_encoding"}
        if first.items() <= parameters.items():
            added = {key: value for key, value in parameters.items() if key not in first}
            return {**conninfo_to_dict(source.read().text), **added}
    return parameters


def _with_service(parameters: Mapping[str, Any]) -> dict[str, str]:
    """Return what libpq's service file says about hosts.

    libpq reads the file only when it begins a connection. So this begins one with an invalid value of
    target_session_attrs: libpq reads the file, and then stops before it sends anything.
    """
    begun = pq.PGconn.connect_start(make_conninfo("", **{**parameters, "target_session_attrs": "to look"}).encode())
    try:
        found = {option.keyword.decode(): option.val.decode() for option in begun.info if option.val}
        return {key: found[key] for key in _OF_SERVICE if key in found and found[key] != "to look"}
    finally:
        begun.finish()


def _place(attempt: Mapping[str, Any]) -> _Place:
    host, address, port = (str(attempt.get(key) or "") for key in ("host", "hostaddr", "port"))
    return host, address, port


def _in_order(attempts: Iterable[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return *attempts* in their order, but with those that failed in the last minute at the end."""
    since = time.monotonic() - _PUT_OFF_S
    return sorted(attempts, key=lambda attempt: max(since, _failed_at.get(_place(attempt), since)))


def _noted(attempt: Mapping[str, Any], error: psycopg.Error) -> psycopg.Error:
    _failed_at[_place(attempt)] = time.monotonic()
    return error


def _judge(row: tuple[Any, ...] | None) -> None:
    if row is None or row[0]:
        raise psycopg.OperationalError(_READ_ONLY)


def _summary(errors: list[psycopg.Error]) -> psycopg.Error:
    """Make one error for all attempts. Its first line names each reason once."""
    if len(errors) == 1:
        return errors[0].with_traceback(None)
    reasons = dict.fromkeys((str(error).splitlines() or [type(error).__name__])[0] for error in errors)
    return type(errors[-1])(f"none of {len(errors)} servers accepts writes: {'; '.join(reasons)}").with_traceback(None)
