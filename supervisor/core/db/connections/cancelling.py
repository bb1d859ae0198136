"""Cancels a sync connection's statements from another thread, for timeouts that no session setting can enforce.

A cancel request has no effect between statements, so new statements are also rejected.

Always true: after the block, no cancel request is in flight, and the connection is unchanged.
"""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final

import psycopg

from supervisor.core.patches.statement_hook import watching_statements

_POLL_INTERVAL_S: Final = 0.1
_CANCEL_TIMEOUT_S: Final = 5.0


@contextmanager
def cancelled_when(conn: psycopg.Connection[Any], is_due: Callable[[], bool], *, after_s: float) -> Iterator[None]:
    """After *after_s* seconds, poll *is_due* ten times a second, and cancel the running statement when it is true.

    While *is_due* is true, a new statement raises QueryCanceled without being sent.
    """
    block_exited = threading.Event()

    def refuse_if_due(statement: object, _: object) -> None:
        if statement is not None and is_due():
            raise psycopg.errors.QueryCanceled("the statement was not sent, because its step has timed out")

    def watch() -> None:
        pause = after_s
        while not block_exited.wait(pause):
            pause = _POLL_INTERVAL_S
            if is_due():
                with suppress(psycopg.OperationalError):  # the server is unreachable: retry in the next round
                    conn.cancel_safe(timeout=_CANCEL_TIMEOUT_S)

    watcher = threading.Thread(target=watch, name="supervisor-cancel", daemon=True)
    watcher.start()
    try:
        with watching_statements(conn, refuse_if_due):
            yield
    finally:
        block_exited.set()
        watcher.join()
