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
from contextlib import AbstractContextManager, ExitStack
from copy import copy
from functools import partial
from typing import Any, Final

from sqlalchemy import event, inspect
from sqlalchemy.orm import Session, SessionTransaction

from supervisor.patches.sqlalchemy_session import commits_told_to

_ENDS: Final = ("after_transaction_end", "after_soft_rollback")


class Commits(AbstractContextManager["Commits"]):
    """Takes the place of the session's list of listeners, to which new ones can still be added."""

    def __init__(self, session: Session, *, undone: bool) -> None:
        self._session = session
        self._undone = undone
        self._open = ExitStack()
        self._listeners = self._open.enter_context(commits_told_to(session, self))
        self._later: Callable[[Callable[[], None]], None] | None = None
        self._held = False
        self._commit: Sequence[Callable[[], object]] = ()
        self._failure: BaseException | None = None
        self._collected: dict[Any, Any] = {}
        for name in _ENDS:
            event.listen(session, name, self._keep_collected)

    def __exit__(self, *ending: object) -> None:
        self._open.close()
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
            if self._undone or not self._listeners:
                return
            if self._later is None:
                self._listeners(session)
            else:
                self._later(partial(self._tell, _containers(session.info)))

    def _tell(self, collected: dict[Any, Any]) -> None:
        self._session.info.update(collected)
        self._listeners(self._session)

    def _keep_collected(self, session: Session, ended: SessionTransaction) -> None:
        """Put back what `session.info` had at the last commit: other listeners clear it when a transaction ends."""
        if ended.parent is None:
            session.info.update(_containers(self._collected))

    def last(self, *commit: Callable[[], object], later: Callable[[Callable[[], None]], None] | None) -> None:
        """Commit the session, and in that the job's transaction, by calling each of *commit*.

        Args:
            later: In a step, which commits only when its function returns: takes what is to be called then.
        """
        session = self._session
        if self._held and self._listeners:  # they cannot load what an earlier commit has expired
            for state in [inspect(instance) for instance in session]:
                if state.expired and state.identity is not None:
                    session.get(state.mapper, state.identity, identity_token=state.identity_token)
        self._commit, self._later = commit, later
        if later is not None:  # the listeners and the rest of the function could load nothing
            self._open.callback(setattr, session, "expire_on_commit", session.expire_on_commit)
            session.expire_on_commit = False
        session.commit()
        for step in commit if self._listeners is None else ():  # the session has not called this object
            step()
        if self._failure is not None:
            raise self._failure


def _containers(info: dict[Any, Any]) -> dict[Any, Any]:
    return {name: copy(value) for name, value in info.items() if isinstance(value, list | set | dict)}
