"""Helpers that turn the package's statements into operations for a caller's connection.

    rows = yield from ask(schema, "pause_queue", queue=queue, by=by)          a named statement, or an SQL function
    rows = yield from send(schema, "select {schema}.cancel_job(%s::bigint[])", "{7,8}")

Always true: if the database does not have the schema, SchemaMissing is raised, with every library.

Elsewhere: what an operation is (core/adapters/operation.py); the adapters that run them (supervisor/core/adapters).
"""

import re
from collections.abc import Callable, Iterable
from datetime import datetime
from functools import cache
from typing import Any, Final

from supervisor.core.adapters.operation import Copy, Operation, Rows, RunAtomically, Statement, sqlstate
from supervisor.core.db.arrays import quoted
from supervisor.core.db.statements import render, statement
from supervisor.errors import SchemaMissing

#: invalid_schema_name, undefined_function, undefined_table
_NO_SCHEMA: Final = frozenset({"3F000", "42883", "42P01"})
_DEADLOCK: Final = "40P01"
_MAX_ATTEMPTS: Final = 3
_NAMED_PARAMETER: Final = re.compile(r"%\((\w+)\)s")


def ask(schema: str, name: str, /, **arguments: Any) -> Operation[Rows]:
    """Send the statement or call the function *name*, and return its rows. Arrays are passed as texts: `{1,2}`."""
    text, names = positional_statement(name, schema)
    return _execute(schema, Statement(text, tuple([arguments[parameter] for parameter in names])))


def ask_prepared(schema: str, name: str, /, **arguments: Any) -> Operation[Rows]:
    """Do what `ask` does, with a statement that is worth preparing."""
    text, names = positional_statement(name, schema)
    return _execute(schema, Statement(text, tuple([arguments[parameter] for parameter in names]), is_frequent=True))


def send(schema: str, text: str, /, *args: Any, is_frequent: bool = False) -> Operation[Rows]:
    """Send *text*, with its placeholders replaced for *schema*, and return its rows."""
    return _execute(schema, Statement(render(text, schema), args, is_frequent))


def retry_on_deadlock(statement: Callable[[], Operation[Rows]]) -> Operation[Rows]:
    """Run a statement that locks queued jobs, and retry it if it deadlocks with concurrent claims."""
    attempts = 0
    while True:
        try:
            rows: Rows = yield RunAtomically(statement())
            return rows
        except Exception as error:
            attempts += 1
            if sqlstate(error) != _DEADLOCK or attempts == _MAX_ATTEMPTS:
                raise


def copy(schema: str, text: str, pieces: Iterable[str]) -> Operation[None]:
    """Send *pieces* by the COPY statement *text*."""
    return _execute(schema, Copy(render(text, schema), pieces))


def parse_timestamp(text: str | None) -> datetime | None:
    """Read a point in time that the statement returns as text, by `to_json(...) #>> '{}'`.

    The form of a timestamptz would depend on the caller's session, codecs and library.
    """
    return None if text is None else datetime.fromisoformat(text)


def array(values: Iterable[str | None]) -> str:
    """The text of an array, for use as an argument."""
    return quoted(values)


def _execute(schema: str, instruction: Statement | Copy) -> Operation[Any]:
    try:
        return (yield instruction)
    except Exception as error:
        if sqlstate(error) in _NO_SCHEMA:
            raise SchemaMissing(schema) from error
        raise


@cache
def positional_statement(name: str, schema: str, *, may_look_up: bool = True) -> tuple[str, tuple[str, ...]]:
    """The statement with positional parameters, and the names of the parameters in this order."""
    text = statement(name, schema, may_look_up=may_look_up).decode()
    return _NAMED_PARAMETER.sub("%s", text), tuple(_NAMED_PARAMETER.findall(text))
