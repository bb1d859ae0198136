"""Shows the statements of a psycopg connection before they are sent, whatever class their cursor has.

A cursor hands each statement to `wait` of its connection, as a generator that has not begun. The arguments of that
generator are the statement and its parameters. The driver's own commands, such as those of savepoints, are not shown.

Always true: a connection that has the attribute `statement_checks` calls `show` in its `wait`.

Elsewhere: what a statement does (writes.py).
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, TypeAlias

Check: TypeAlias = Callable[[Any, Any, Any], None]
"""Gets the connection, a statement and its parameters. If it raises, the statement is not sent."""


def show(conn: Any, checks: list[Check], sending: Any) -> None:
    """Call *checks* if the generator *sending*, which *conn* is about to run, sends a statement of a cursor."""
    if (frame := getattr(sending, "gi_frame", None)) is not None:
        arguments = frame.f_locals
        if (statement := arguments.get("query", arguments.get("statement"))) is not None:
            for check in tuple(checks):
                check(conn, statement, arguments.get("params"))


@contextmanager
def watched(conn: Any, check: Check) -> Iterator[None]:
    """Let *check* see each statement that a cursor of *conn* sends in the block. Blocks may overlap."""
    if not hasattr(conn, "statement_checks"):
        conn.wait = _ShowingWait(conn)
    checks = conn.statement_checks
    checks.append(check)
    try:
        yield
    finally:
        checks.remove(check)
        if not checks:
            del conn.statement_checks
            if isinstance(wait := vars(conn).get("wait"), _ShowingWait):
                wait.remove()


class _ShowingWait:
    """Stands in for `wait` of one connection, which may be another stand-in."""

    def __init__(self, conn: Any) -> None:
        self._conn, self._wait, self._before = conn, conn.wait, vars(conn).get("wait")
        self._checks: list[Check] = []
        conn.statement_checks = self._checks

    def __call__(self, sending: Any, *args: Any, **kwargs: Any) -> Any:
        show(self._conn, self._checks, sending)
        return self._wait(sending, *args, **kwargs)

    def remove(self) -> None:
        del self._conn.wait
        if self._before is not None:
            self._conn.wait = self._before
