"""Lets a session of SQLAlchemy behave on the connection of its job as it does on its own engines.

Changes: For the time of one block, replaces `get_bind` and the list of `after_commit` listeners of that session. Reads
the private JSON functions, isolation level and listeners of its engines, and whether the session is flushing.

For: `job_session`.

Why: `bind` does not reach the engines that a session chooses, and SQLAlchemy takes the end of a savepoint for a commit.

Without it: Only the session's `bind` is replaced, and writes by other engines are refused. `after_commit` listeners are
called before the real commit. The JSON functions and the listeners of the engine do not apply.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from supervisor.patches import Patch

patch = Patch(__name__)


@contextmanager
def choosing_by(session: Any, get_bind: Callable[..., Any]) -> Iterator[None]:
    """Let *get_bind* choose the connections of *session*."""
    before = session.get_bind
    session.get_bind = get_bind if patch.on else before
    try:
        yield
    finally:
        session.get_bind = before


@contextmanager
def commits_told_to(session: Any, stand_in: object) -> Iterator[Any]:
    """Put *stand_in* in the place of the `after_commit` listeners of *session*, and yield these."""
    if not patch.on:
        yield None
        return
    events = session.dispatch
    listeners, events.after_commit = events.after_commit.for_modify(events), stand_in
    try:
        yield listeners
    finally:
        events.after_commit = listeners


def share_listeners(engine: Any, of: Any) -> None:
    """Give *engine* the listeners *of* another one."""
    if patch.on:
        engine.dispatch, engine._has_events = of.dispatch, True


def private(owner: object, name: str) -> Any:
    """The private attribute *name* of an object of SQLAlchemy; None if it has none."""
    return getattr(owner, f"_{name}", None) if patch.on else None


@patch.probe
def _knows_the_attributes() -> bool:
    from sqlalchemy import create_engine
    from sqlalchemy.orm import Session

    told: list[object] = []
    engine = create_engine("postgresql+psycopg://", json_serializer=repr, isolation_level="SERIALIZABLE")
    with Session() as session, commits_told_to(session, told.append):
        session.commit()
    given = private(engine.dialect, "json_serializer"), private(engine.dialect, "on_connect_isolation_level")
    return told == [session] and given == (repr, "SERIALIZABLE") and private(session, "flushing") is False
