"""Holds the `after_commit` listeners of a session back until its writes are really committed.

    session.commit() in the block      ends a savepoint                     no listener is called
    the end of the block               ends a savepoint, then the job's transaction, then calls the listeners

The job's transaction ends inside of the session's last commit. So listeners find the session as after any commit:
its objects have not expired yet, and `after_transaction_end` follows.

Always true: the listeners are called once if the job is done, and otherwise not at all. Nor are they called in a run
that is *will_roll_back*, such as a rehearsal.
"""

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, ExitStack
from copy import copy
from functools import partial
from typing import Any, Final

from sqlalchemy import event, inspect
from sqlalchemy.orm import Session, SessionTransaction

from supervisor.core.patches.sqlalchemy_session import replacing_commit_listeners

_END_EVENTS: Final = ("after_transaction_end", "after_soft_rollback")


class Commits(AbstractContextManager["Commits"]):
    """Takes the place of the session's list of listeners, to which new ones can still be added."""

    def __init__(self, session: Session, *, will_roll_back: bool) -> None:
        self._session = session
        self._will_roll_back = will_roll_back
        self._exit_stack = ExitStack()
        self._listeners = self._exit_stack.enter_context(replacing_commit_listeners(session, self))
        self._defer: Callable[[Callable[[], None]], None] | None = None
        self._has_withheld_commit = False
        self._commit_actions: Sequence[Callable[[], object]] = ()
        self._failure: BaseException | None = None
        self._saved_info: dict[Any, Any] = {}
        for name in _END_EVENTS:
            event.listen(session, name, self._restore_info)

    def __exit__(self, *exc_info: object) -> None:
        self._exit_stack.close()
        for name in _END_EVENTS:
            event.remove(self._session, name, self._restore_info)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._listeners, name)

    def __call__(self, session: Session) -> None:
        """The session has ended a savepoint."""
        if not self._commit_actions or session.in_nested_transaction():
            self._has_withheld_commit = True
            if self._listeners and not session.in_nested_transaction():
                self._saved_info = _copy_containers(session.info)
            return
        self._saved_info = {}
        try:
            for action in self._commit_actions:
                action()
        except BaseException as error:  # `final_commit` raises it, when the session can be closed again
            self._failure = error
        else:
            if self._will_roll_back or not self._listeners:
                return
            if self._defer is None:
                self._listeners(session)
            else:
                self._defer(partial(self._call_listeners, _copy_containers(session.info)))

    def _call_listeners(self, saved_info: dict[Any, Any]) -> None:
        self._session.info.update(saved_info)
        self._listeners(self._session)

    def _restore_info(self, session: Session, transaction: SessionTransaction) -> None:
        """Put back what `session.info` had at the last commit: other listeners clear it when a transaction ends."""
        if transaction.parent is None:
            session.info.update(_copy_containers(self._saved_info))

    def final_commit(
        self, *commit_actions: Callable[[], object], defer: Callable[[Callable[[], None]], None] | None
    ) -> None:
        """Commit the session, and in that the job's transaction, by calling each of *commit_actions*.

        Args:
            defer: In a step, which commits only when its function returns: takes what is to be called then.
        """
        session = self._session
        if self._has_withheld_commit and self._listeners:  # they cannot load what an earlier commit has expired
            for state in [inspect(instance) for instance in session]:
                if state.expired and state.identity is not None:
                    session.get(state.mapper, state.identity, identity_token=state.identity_token)
        self._commit_actions, self._defer = commit_actions, defer
        if defer is not None:  # the listeners and the rest of the function could load nothing
            self._exit_stack.callback(setattr, session, "expire_on_commit", session.expire_on_commit)
            session.expire_on_commit = False
        session.commit()
        for action in commit_actions if self._listeners is None else ():  # the session has not called this object
            action()
        if self._failure is not None:
            raise self._failure


def _copy_containers(info: dict[Any, Any]) -> dict[Any, Any]:
    return {name: copy(value) for name, value in info.items() if isinstance(value, list | set | dict)}
