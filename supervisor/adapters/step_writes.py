"""Keeps the function of a step from writing in a transaction that was open before the step began.

The step is stored at once, on another connection. If that transaction rolled back later, the writes would be gone, and
no later run would make them again.

    the job's connection     its cursors, and the adapter that enqueues on it, show each statement first
    a session on it          also tells whether it has changes that it has not sent yet
    atomic() of Django       an execute wrapper shows each statement first

Always true: a step that was refused fails, even if its function catches the error. It may read, and write elsewhere.

Elsewhere: which statements write (writes.py); calling the function (durable/calls/step.py).
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from typing import Any, Final, Protocol
from weakref import WeakKeyDictionary

from supervisor.adapters.base import check_statement, statement_check
from supervisor.adapters.watching import watched
from supervisor.adapters.writes import text_of, writes
from supervisor.errors import InvalidStep

_OUR_WRITES: Final = re.compile(r"\.(enqueue|publish|signal|try_send|send)\w*\(")
_REASON: Final = (
    "its function writes in a transaction that began before the step (job_atomic, job_session, job.transaction or "
    "atomic). A rollback would undo the writes, but not the step. Use job.step_transaction, or move the step out of "
    "the block"
)


class Buffer(Protocol):
    """Collects changes and sends them later, as the session of an ORM does."""

    @property
    def sending(self) -> bool:
        """Whether it is sending its changes. They may be older than the step."""
        ...

    def unchanged(self, refuse: Callable[[], None]) -> AbstractContextManager[None]:
        """Call *refuse* if it has got further changes: before it sends them, and at the end."""
        ...


buffers: Final[WeakKeyDictionary[Any, Buffer]] = WeakKeyDictionary()  # by psycopg connection


@contextmanager
def refused(kind: str, step: str, conn: Any, of_django: Iterable[Any]) -> Iterator[None]:
    """Raise InvalidStep if the block writes on the psycopg connection *conn*, or on one *of_django*.

    *conn* may be None.
    """
    watch = _Watch(InvalidStep(kind, step, _REASON), conn)
    try:
        with ExitStack() as stack:
            for wrapper in of_django:
                stack.enter_context(wrapper.execute_wrapper(watch.for_django))
            if conn is not None:
                stack.enter_context(_watching(conn, watch))
                if (buffer := buffers.get(conn)) is not None:
                    stack.enter_context(buffer.unchanged(watch.refuse))
            yield
    except Exception:
        if not watch.has_refused:
            raise
    if watch.has_refused:
        raise watch.error


class _Watch:
    def __init__(self, error: InvalidStep, conn: Any) -> None:
        self.error = error
        self.conn = conn
        self.has_refused = False

    def refuse(self) -> None:
        self.has_refused = True
        raise self.error

    def check(self, conn: Any, statement: Any) -> None:
        text = text_of(statement, conn)
        if writes(text) or _OUR_WRITES.search(text):
            self.refuse()

    def for_psycopg(self, conn: Any, statement: Any) -> None:
        if conn is self.conn and not ((buffer := buffers.get(conn)) is not None and buffer.sending):
            self.check(conn, statement)

    def for_django(self, send: Callable[..., Any], statement: Any, *more: Any) -> Any:
        self.check(more[-1]["connection"].connection, statement)
        return send(statement, *more)


@contextmanager
def _watching(conn: Any, watch: _Watch) -> Iterator[None]:
    """Let the cursors of *conn* call `check_statement`. Several steps may watch it at a time."""
    outer = statement_check.set(watch.for_psycopg)
    try:
        with watched(conn, lambda conn, statement, _: check_statement(conn, statement)):
            yield
    finally:
        watch.conn = None  # tasks that the function has started keep its context
        statement_check.reset(outer)
