"""Holds the `after_commit` listeners of a session back until its writes are really committed.

    session.commit() in the block      ends a savepoint                     no listener is called
    the end of the block               ends a savepoint, then the job's transaction, then calls the listeners

The job's transaction ends inside of the session's last commit. So listeners find the session as after any commit:
its objects have not expired yet, and `after_transaction_end` follows.

Always true: the listeners are called once if the job is done, and otherwise not at all. Nor are they called in a run
that is *undone*, such as a rehearsal.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from copy import copy
from typing import Any, Final

from sqlalchemy import event, inspect
from sqlalchemy.orm import Session, SessionTransaction

_ENDS: Final = ("after_transaction_end", "after_soft_rollback")


class Commits(AbstractContextManager["Commits"]):
    """Takes the place of the session's list of listeners, to which new ones can still be added."""

    def __init__(self, session: Session, *, undone: bool) -> None:
        self._session = session
        self._undone = undone
        events: Any = session.dispatch
        self._events, self._listeners = events, events.after_commit.for_modify(events)
        self._events.after_commit = self
        self._held = False
        self._commit: Sequence[Callable[[], object]] = ()
        self._failure: BaseException | None = None
        self._collected: dict[Any, Any] = {}
        for name in _ENDS:
            event.listen(session, name, self._keep_collected)

    def __exit__(self, *ending: object) -> None:
        self._events.after_commit = self._listeners
        for name in _ENDS:
            event.remove(self._session, name, self._keep_collected)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._listeners, name)

    def __call__(self, session: Session) -> None:
        """The session has ended a savepoint."""
        if not self._commit or session.in_nested_transaction():
            self._held = True
            if self._listeners and not session.in_nested_transaction():
                self._collected = _containers(session.info)
            return
        self._collected = {}
        try:
            for step in self._commit:
                step()
        except BaseException as error:  # `last` raises it, when the session can be closed again
            self._failure = error
        else:
            if not self._undone:
                self._listeners(session)

    def _keep_collected(self, session: Session, ended: SessionTransaction) -> None:
        """Put back what `session.info` had at the last commit: other listeners clear it when a transaction ends."""
        if ended.parent is None:
            session.info.update(_containers(self._collected))

    def last(self, *commit: Callable[[], object]) -> None:
        """Commit the session, and in that the job's transaction, by calling each of *commit*."""
        session = self._session
        if self._held and self._listeners:  # they cannot load what an earlier commit has expired
            for state in [inspect(one) for one in session]:
                if state.expired and state.identity is not None:
                    session.get(state.mapper, state.identity, identity_token=state.identity_token)
        self._commit = commit
        session.commit()
        if self._failure is not None:
            raise self._failure


def _containers(info: dict[Any, Any]) -> dict[Any, Any]:
    return {name: copy(value) for name, value in info.items() if isinstance(value, list | set | dict)}
