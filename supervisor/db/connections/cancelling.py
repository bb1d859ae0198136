"""Cancels the statements of a sync connection from another thread, where no setting of the session can limit them.

A request to cancel does nothing between two statements, so the connection also refuses to begin one.

Always true: no request to cancel is under way when the block has ended, and the connection is as it was before.
"""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final

import psycopg

from supervisor.patches.statement_hook import watched

_EVERY_S: Final = 0.1
_PATIENCE_S: Final = 5.0


@contextmanager
def cancelled_when(conn: psycopg.Connection[Any], is_due: Callable[[], bool], *, after_s: float) -> Iterator[None]:
    """From *after_s* seconds on, ask *is_due* ten times a second, and cancel what *conn* runs whenever it says so.

    A statement that is to begin while *is_due* raises QueryCanceled, and is not sent.
    """
    over = threading.Event()

    def refuse_if_due(statement: object, _: object) -> None:
        if statement is not None and is_due():
            raise psycopg.errors.QueryCanceled("the statement was not sent, because its step has timed out")

    def watch() -> None:
        pause = after_s
        while not over.wait(pause):
            pause = _EVERY_S
            if is_due():
                with suppress(psycopg.OperationalError):  # the server is not reached: the next round tries again
                    conn.cancel_safe(timeout=_PATIENCE_S)

    watcher = threading.Thread(target=watch, name="supervisor-cancel", daemon=True)
    watcher.start()
    try:
        with watched(conn, refuse_if_due):
            yield
    finally:
        over.set()
        watcher.join()
