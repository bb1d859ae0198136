"""Finds the writes of a session that would be lost if it were closed now."""

from typing import Any, Final
from weakref import WeakKeyDictionary

from sqlalchemy import Connection, event, inspect, text
from sqlalchemy.engine.default import DefaultExecutionContext
from sqlalchemy.exc import DBAPIError
from sqlalchemy.orm import Session, SessionTransaction, scoped_session

from supervisor.core.adapters.step_writes import WRITE_COUNTS_QUERY

# A row lock, or a savepoint that was rolled back, leaves a transaction id too, but no table that is locked for writing.
_HAS_WRITTEN: Final = f"""
select case when txid_current_if_assigned() is not null then (select w.tables > 0 from ({WRITE_COUNTS_QUERY}) w) end
"""

Changes = dict[tuple[object, str], object]

_connections: Final[WeakKeyDictionary[SessionTransaction, dict[Connection, bool]]] = WeakKeyDictionary()
"""The connections of each transaction, and whether a statement has changed rows. PostgreSQL is asked instead."""


def unflushed_changes(session: Session) -> Changes:
    """What the next flush would write: the objects that are added or deleted, and the values that are set."""
    changes: Changes = {(inspect(instance), "+"): None for instance in session.new}
    changes |= {(inspect(instance), "-"): None for instance in session.deleted}
    for state in map(inspect, (*session.new, *session.dirty)):
        changes |= {(state, name): state.dict.get(name) for name in state.committed_state}
    return changes


def has_changed_since(before: Changes, session: Session) -> bool:
    """Return whether *session* has unflushed changes that were not among *before*."""
    return any(key not in before or before[key] is not value for key, value in unflushed_changes(session).items())


def watch(sessions: scoped_session[Any]) -> None:
    """Note the connections that these *sessions* use from now on, for `has_uncommitted_writes`."""
    if not event.contains(sessions, "after_begin", _note_connection):
        event.listen(sessions, "after_begin", _note_connection)


def _note_connection(_session: Session, transaction: SessionTransaction, connection: Connection) -> None:
    if transaction.parent is not None:  # a savepoint
        return
    has_written = _connections.setdefault(transaction, {})
    has_written[connection] = False
    before_savepoints: list[bool] = []

    def note_statement(cursor: Any, context: DefaultExecutionContext, **_: Any) -> None:
        has_written[connection] |= cursor.rowcount > 0 if cursor.description is None else context.is_crud
        has_written[connection] &= not _has_committed(connection)

    def note_rollback(*_: Any) -> None:
        has_written[connection] = before_savepoints.pop() if before_savepoints else has_written[connection]

    if connection.dialect.name != "postgresql":
        event.listen(connection, "savepoint", lambda *_: before_savepoints.append(has_written[connection]))
        event.listen(connection, "release_savepoint", lambda *_: before_savepoints and before_savepoints.pop())
        event.listen(connection, "rollback_savepoint", note_rollback)
        event.listen(connection, "after_cursor_execute", note_statement, named=True)


def _has_committed(connection: Connection) -> bool:
    """Whether the last statement left no transaction. SQLite's driver says so, and MySQL's reports autocommit."""
    driver = connection.connection.driver_connection
    return not getattr(driver, "in_transaction", True) or getattr(driver, "get_autocommit", bool)()


def has_uncommitted_writes(session: Session) -> bool:
    """Return whether a watched *session* has unflushed changes, or has written rows that it has not rolled back."""
    if session.new or session.deleted or any(map(session.is_modified, session.dirty)):
        return True
    if (transaction := session.get_transaction()) is None or not transaction.is_active:
        return False
    has_written = _connections.get(transaction, {})
    return any(has_written.values()) or any(map(_has_written_in_postgresql, has_written))


def _has_written_in_postgresql(connection: Connection) -> bool:
    if connection.dialect.name != "postgresql" or connection.invalidated:
        return False
    try:
        return bool(connection.scalar(text(_HAS_WRITTEN)))
    except DBAPIError as error:
        if error.connection_invalidated:
            raise
        return False  # a transaction that has failed cannot commit, and its error was raised
