"""Connects to the writable server among the hosts of a connection string.

    address --read again from its file--> one attempt per host and IP address --> the first server that accepts writes

libpq's `target_session_attrs=read-write` relies on what the server reports at connection time. A pooler repeats the
report from its own first connection, so after a promotion it reports a standby until it is reloaded. This module
therefore queries each server instead.

Always true: each attempt gets the whole `connect_timeout`, so an unresponsive host takes no time from the next one. A
server that was unreachable or read-only is tried last for a minute. A connection string from a file is read again for
each connection, because passwords and tokens may be rotated. One from a Django backend gets a new token.

Elsewhere: the settings of a session (link.py); where a connection string comes from (settings/, runtime/secrets.py).
"""

import asyncio
import os
import time
import weakref
from collections.abc import Iterable, Mapping
from functools import cache
from typing import Any, Final, NamedTuple, Self

import psycopg
from psycopg import AsyncConnection, Connection, pq
from psycopg.conninfo import conninfo_attempts, conninfo_attempts_async, conninfo_to_dict, make_conninfo
from psycopg.rows import tuple_row

from supervisor.core.runtime import secrets

_FAILURE_PENALTY_S: Final = 60.0
_CONNECT_TIMEOUT_S: Final = 10.0
_WRITABLE_TARGETS: Final = ("read-write", "primary")
IS_READ_ONLY: Final = "select current_setting('transaction_read_only')::bool"
"""Asks whether the server refuses writes, because it is a standby or set to read-only."""
_READ_ONLY: Final = "session is read-only"
# The parameters that a libpq service file can add to an address, and that matter for the choice of a server.
_SERVICE_FILE_KEYS: Final = (
    "host",
    "hostaddr",
    "port",
    "target_session_attrs",
    "load_balance_hosts",
    "connect_timeout",
)

_Endpoint = tuple[str, str, str]
_failed_at: dict[_Endpoint, float] = {}
_connections: Final[weakref.WeakSet[Connection[Any] | AsyncConnection[Any]]] = weakref.WeakSet()


class _Target(NamedTuple):
    """What to connect to, and whether the server must accept writes."""

    parameters: dict[str, Any]
    needs_writable: bool
    timeout_s: float


class ServerConnection(Connection[tuple[Any, ...]]):
    """A psycopg connection that selects the writable server."""

    @classmethod
    def connect(cls, conninfo: str = "", **options: Any) -> Self:
        """Connect like psycopg. If *conninfo* requires a writable server, query each candidate to find it."""
        if (source := _source_of(conninfo)) is not None:
            source.renew()
        target, options = _target(conninfo, options)
        errors: list[psycopg.Error] = []
        for attempt in _failed_last(conninfo_attempts(target.parameters)):
            try:
                conn = super().connect(make_conninfo("", **attempt), **options)
                _connections.add(conn)
                if target.needs_writable:
                    try:
                        cursor = conn.cursor(row_factory=tuple_row)
                        _require_writable(cursor.execute(IS_READ_ONLY, prepare=False).fetchone())
                        conn.rollback()
                    except BaseException:
                        conn.close()
                        raise
            except psycopg.Error as error:
                errors.append(_record_failure(attempt, error))
            else:
                _failed_at.pop(_endpoint(attempt), None)
                return conn
        if source is not None:
            source.note_failed_connection()
        raise _combine_errors(errors)


class AsyncServerConnection(AsyncConnection[tuple[Any, ...]]):
    """The async form of `ServerConnection`."""

    @classmethod
    async def connect(cls, conninfo: str = "", **options: Any) -> Self:
        if (source := _source_of(conninfo)) is not None:
            await source.renew_async()
        target, options = _target(conninfo, options)
        errors: list[psycopg.Error] = []
        for attempt in _failed_last(await conninfo_attempts_async(target.parameters)):
            try:
                # psycopg's timeout covers only connecting. This one also covers the query for writability.
                async with asyncio.timeout(target.timeout_s + 1):
                    conn = await super().connect(make_conninfo("", **attempt), **options)
                    _connections.add(conn)
                    if target.needs_writable:
                        try:
                            cursor = conn.cursor(row_factory=tuple_row)
                            _require_writable(await (await cursor.execute(IS_READ_ONLY, prepare=False)).fetchone())
                            await conn.rollback()
                        except BaseException:
                            conn.pgconn.finish()
                            raise
            except TimeoutError:
                timeout_error = psycopg.errors.ConnectionTimeout(f"no answer within {target.timeout_s:g} s")
                errors.append(_record_failure(attempt, timeout_error))
            except psycopg.Error as error:
                errors.append(_record_failure(attempt, error))
            else:
                _failed_at.pop(_endpoint(attempt), None)
                return conn
        if source is not None:
            source.note_failed_connection()
        raise _combine_errors(errors)


def open_sockets() -> list[int]:
    """Return the file descriptors of this process's open connections of these two classes."""
    return [conn.fileno() for conn in list(_connections) if not conn.closed]


def _target(conninfo: str, options: Mapping[str, Any]) -> tuple[_Target, dict[str, Any]]:
    """Return the parameters of the connection, and those *options* that are meant for the driver."""
    keywords = _keywords()
    parameters = {
        **_current_parameters(conninfo),
        **{key: value for key, value in options.items() if key in keywords and value is not None},
    }
    if "service" in parameters or "PGSERVICE" in os.environ:
        parameters |= {
            key: value for key, value in _service_file_parameters(parameters).items() if key not in parameters
        }
    session_attrs = parameters.get("target_session_attrs") or os.environ.get("PGTARGETSESSIONATTRS")
    needs_writable = session_attrs in _WRITABLE_TARGETS
    if needs_writable:
        parameters["target_session_attrs"] = "any"
    timeout_s = float(parameters.setdefault("connect_timeout", str(round(_CONNECT_TIMEOUT_S))))
    return _Target(parameters, needs_writable, timeout_s), {
        key: value for key, value in options.items() if key not in keywords
    }


@cache
def _keywords() -> frozenset[str]:
    return frozenset(option.keyword.decode() for option in pq.Conninfo.get_defaults())


def _current_parameters(conninfo: str) -> dict[str, Any]:
    """The parameters of *conninfo*. If it came from a source, the current values replace the original ones."""
    parameters = conninfo_to_dict(conninfo)
    if (source := _source_of(conninfo)) is None:
        return parameters
    original = _original_parameters(source)
    added = {key: value for key, value in parameters.items() if key not in original}
    return {**conninfo_to_dict(source.read().text), **added}


def _source_of(conninfo: str) -> secrets.Source | None:
    """The file or the Django backend from which the connection string came."""
    for source in secrets.sources():
        if _original_parameters(source).items() <= conninfo_to_dict(conninfo).items():
            return source
    return None


def _original_parameters(source: secrets.Source) -> dict[str, Any]:
    return {key: value for key, value in conninfo_to_dict(source.initial_url).items() if key != "client_encoding"}


def _service_file_parameters(parameters: Mapping[str, Any]) -> dict[str, str]:
    """Return what libpq's service file says about hosts.

    libpq reads the file only when it begins a connection. So this begins one with an invalid value of
    target_session_attrs: libpq reads the file, and then stops before it sends anything.
    """
    pgconn = pq.PGconn.connect_start(make_conninfo("", **{**parameters, "target_session_attrs": "to look"}).encode())
    try:
        options = {option.keyword.decode(): option.val.decode() for option in pgconn.info if option.val}
        return {key: options[key] for key in _SERVICE_FILE_KEYS if key in options and options[key] != "to look"}
    finally:
        pgconn.finish()


def _endpoint(attempt: Mapping[str, Any]) -> _Endpoint:
    host, address, port = (str(attempt.get(key) or "") for key in ("host", "hostaddr", "port"))
    return host, address, port


def _failed_last(attempts: Iterable[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return *attempts* in their order, but with those that failed in the last minute at the end."""
    cutoff = time.monotonic() - _FAILURE_PENALTY_S
    return sorted(attempts, key=lambda attempt: max(cutoff, _failed_at.get(_endpoint(attempt), cutoff)))


def _record_failure(attempt: Mapping[str, Any], error: psycopg.Error) -> psycopg.Error:
    _failed_at[_endpoint(attempt)] = time.monotonic()
    return error


def _require_writable(row: tuple[Any, ...] | None) -> None:
    if row is None or row[0]:
        raise psycopg.OperationalError(_READ_ONLY)


def _combine_errors(errors: list[psycopg.Error]) -> psycopg.Error:
    """Make one error for all attempts. Its first line names each reason once."""
    if len(errors) == 1:
        return errors[0].with_traceback(None)
    reasons = dict.fromkeys((str(error).splitlines() or [type(error).__name__])[0] for error in errors)
    return type(errors[-1])(f"none of {len(errors)} servers accepts writes: {'; '.join(reasons)}").with_traceback(None)
