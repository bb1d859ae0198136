"""Asks PostgreSQL what a handler's block has left in its session.

Elsewhere: the caller (service/inline/session_check.py); removing that state (commits.py).
"""

import threading
from collections.abc import Generator, Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

import psycopg
from psycopg import pq
from psycopg.generators import execute

from supervisor.core.adapters.operation import Operation, Statement
from supervisor.core.adapters.psycopg import raise_first_error
from supervisor.core.db.connections import session_state
from supervisor.core.db.connections.service_connection import shut_down_socket

_ALL_SETTINGS: Final = "select name, setting from pg_catalog.pg_settings"
_OBJECTS: Final = """
select 'prepared statement', name from pg_catalog.pg_prepared_statements where from_sql
union all
select 'cursor', name from pg_catalog.pg_cursors where is_holdable
union all
select 'channel', pg_listening_channels()
union all
select 'temporary object', coalesce(o.name, o.identity)
  from pg_catalog.pg_depend d, pg_identify_object(d.classid, d.objid, 0) o
 where pg_my_temp_schema() <> 0 and d.refclassid = 'pg_namespace'::regclass and d.refobjid = pg_my_temp_schema()
"""
_OWN_PREFIX: Final = "pg_supervisor."  # of the settings that the queue's functions change for one transaction
_TIMEOUT_S: Final = 5


class SessionState(NamedTuple):
    """One thing in a session, such as the `cursor` with the name `rows`."""

    sort: str
    name: str


class SentStatement(NamedTuple):
    """A statement of a handler, as psycopg has received it."""

    query: Any
    parameters: Any


def objects() -> Operation[set[SessionState]]:
    """The session's prepared statements, cursors WITH HOLD, channels and temporary objects."""
    return {SessionState(row[0], row[1]) for row in (yield Statement(_OBJECTS))}


def all_settings() -> Operation[dict[str, str]]:
    """The value of each setting that PostgreSQL lists."""
    return {row[0]: row[1] for row in (yield Statement(_ALL_SETTINGS))}


def changed_settings(initial: Mapping[str, str]) -> Operation[dict[str, str]]:
    """The settings that the session has given another value than in *initial*."""
    return _differing((yield Statement(_settings_query(initial))), initial)


def changed_settings_gen(conn: Any, initial: Mapping[str, str]) -> Generator[Any, Any, dict[str, str] | None]:
    """Do what `changed_settings` does, between two statements of a handler. None if *conn* cannot be asked now."""
    session, encoding = conn.pgconn, conn.info.encoding
    if session.transaction_status != pq.TransactionStatus.INTRANS or session.pipeline_status:
        return None
    session.send_query(_settings_query(initial).encode(encoding))
    results = yield from execute(session)
    raise_first_error(conn, results)
    rows = (
        [bytes(results[0].get_value(row, column) or b"").decode(encoding) for column in (0, 1)]
        for row in range(results[0].ntuples)
    )
    return _differing(rows, initial)


def settings_after_commit(conninfo: str, statements: Sequence[SentStatement], names: set[str]) -> dict[str, bool]:
    """Repeat *statements* in a read-only transaction on a new connection.

    The session is restored before a pooler can reassign it.

    Returns:
        For each of the *names* that the statements have changed again, whether the change outlives the commit.

    Raises:
        psycopg.Error: A statement writes or depends on uncommitted work, or no session was available in time.
    """
    with psycopg.connect(
        conninfo, autocommit=True, cursor_factory=psycopg.ClientCursor, connect_timeout=_TIMEOUT_S
    ) as conn:
        timer = threading.Timer(_TIMEOUT_S, shut_down_socket, [conn])  # a full pooler would let it wait for minutes
        timer.start()
        try:
            outlives = _repeat(conn, statements, _settings_query(names))
            return {name: outlives[name] for name in names & outlives.keys()}
        finally:
            timer.cancel()


def _repeat(conn: Any, statements: Sequence[SentStatement], settings_query: str) -> dict[str, bool]:
    conn.execute("begin read only")
    to_restore = dict(conn.execute(settings_query))
    initial = dict(conn.execute(_ALL_SETTINGS)) | to_restore
    conn.execute("set local lock_timeout = '100ms'")  # the caller's transaction still has the block's locks
    release = session_state.RELEASE_LOCKS
    try:
        for statement in statements:
            conn.execute(*statement)
    except psycopg.Error:
        conn.execute("; ".join(["rollback and chain", *release, "commit"]))
        raise
    changed = _differing(conn.execute(settings_query), initial)
    conn.execute("commit and chain")
    lasting = _differing(conn.execute(settings_query), initial)
    conn.execute("; ".join([*session_state.restore(to_restore), *release, "close all", "commit"]))
    return {name: name in lasting for name in changed | lasting}


def _settings_query(names: Iterable[str]) -> str:
    return session_state.settings(name for name in names if "." in name and not name.startswith(_OWN_PREFIX))


def _differing(rows: Iterable[Sequence[Any]], initial: Mapping[str, str]) -> dict[str, str]:
    return {name: value for name, value in rows if value != initial.get(name, "")}
