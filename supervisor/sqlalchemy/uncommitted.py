"""Finds the writes of a session that would be lost if it were closed now."""

from contextlib import suppress

from sqlalchemy import inspect, text
from sqlalchemy.exc import SQLAlchemyError
from sqlalchemy.orm import Session

Changes = dict[tuple[object, str], object]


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


def has_uncommitted_writes(session: Session) -> bool:
    """Return whether *session* has unflushed changes, or has written or locked rows in PostgreSQL."""
    if session.new or session.deleted or any(map(session.is_modified, session.dirty)):
        return True
    with suppress(SQLAlchemyError):  # a transaction that has failed cannot commit, and its error was raised
        if session.in_transaction() and session.get_bind().dialect.name == "postgresql":
            return bool(session.scalar(text("select txid_current_if_assigned() is not null")))
    return False
