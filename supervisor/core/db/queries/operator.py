"""Operators' database access: the command line's connection, the translation of errors, and a job's details.

The command line opens a sync connection for each command. The dashboard has connections of its own
(core/db/connections/dashboard_pool.py).

Always true: every statement has a time limit. Every error is a SupervisorError with a text of one line.

Elsewhere: commands (job_commands.py); the state of the whole queue (status.py); lists of jobs (finding.py); the
statements of workers and parents (worker.py, parent.py); output (tools/cli/, dashboard/).
"""

import json
import re
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from typing import Any

import psycopg
from psycopg import Connection, errors
from psycopg.rows import dict_row, tuple_row
from psycopg.types.json import set_json_loads

from supervisor.core.adapters.psycopg import PsycopgAdapter
from supervisor.core.db.connections.link import connect_sync, first_line, service_conninfo
from supervisor.core.db.queries.lookups import may_look_up
from supervisor.core.db.schema import naming
from supervisor.core.db.statements import statement
from supervisor.core.model.hidden_arguments import remove_hidden
from supervisor.errors import DatabaseUnavailable, SchemaMissing, SupervisorError


class StatementRefused(SupervisorError):
    """The server refused the statement of a command and undid it.

    Attributes:
        reason: The first line of the server's message.
        sqlstate: The SQLSTATE of the error.
    """

    def __init__(self, reason: str, sqlstate: str | None) -> None:
        super().__init__(reason, sqlstate)
        self.reason = reason
        self.sqlstate = sqlstate

    def __str__(self) -> str:
        code = f" ({self.sqlstate})" if self.sqlstate else ""
        if self.sqlstate == "57014":
            return (
                f"the statement timed out{code}: narrow the request (--queue, --before, --limit), or raise "
                "SUPERVISOR_STATEMENT_TIMEOUT_S"
            )
        if self.sqlstate == "42501":
            return (
                f"the database rejected the request: {self.reason}{code}: grant the privilege to this role, or use a "
                "role that has it"
            )
        # enqueue_many says "job N" for a position in its list, which a reader would take for a job's id.
        reason = re.sub(r"^job (\d+): ", r"item \1: ", self.reason)
        return f"the database rejected the request: {reason}{code}"


@contextmanager
def connect(
    conninfo: str, schema: str, *, statement_timeout_s: float, connect_timeout_s: float, name: str | None = None
) -> Iterator[Connection]:
    """Open an autocommit connection for one command. Errors of its statements are turned into SupervisorErrors.

    Raises:
        DatabaseUnavailable: The connection could not be opened, or it broke.
        SchemaMissing: The database is not migrated.
        SettingsInvalid: The database has another name than *name*.
        StatementRefused: The server refused a statement.
    """
    full_conninfo = service_conninfo(conninfo, "pg-supervisor command", connect_timeout_s)
    with (
        translate_database_errors(schema),
        connect_sync(full_conninfo, statement_timeout_s=statement_timeout_s) as conn,
    ):
        if name is not None:
            naming.identity(conn, schema).require_name(name, schema)
        yield conn


@contextmanager
def translate_database_errors(schema: str) -> Iterator[None]:
    """Turn errors of the driver into SupervisorErrors."""
    try:
        yield
    except (errors.InvalidSchemaName, errors.UndefinedFunction, errors.UndefinedTable, errors.UndefinedColumn) as error:
        raise SchemaMissing(schema) from error
    except psycopg.Error as error:
        if error.sqlstate is None or error.sqlstate.startswith(("08", "57P")):
            raise DatabaseUnavailable(first_line(error), unsure=True) from error
        raise StatementRefused(first_line(error), error.sqlstate) from error


def show_job(conn: Connection, schema: str, job_id: int, *, max_bytes: int | None = None) -> dict[str, Any] | None:
    """Everything that is known about one job, with the column names of the view `jobs`. None if there is no such job.

    `payload_bytes` and `headers_bytes` are the sizes in storage. If one is above *max_bytes*, that payload or headers
    are None. The payload lacks the arguments that a Celery task hides.
    """
    with conn.cursor(row_factory=dict_row) as cur:
        set_json_loads(read_json, cur)
        row = cur.execute(_lookup(conn, schema, "show_job"), {"ids": [job_id], "most": max_bytes}).fetchone()
    remove_hidden(row and row["payload"])
    return row


def job_kinds_and_statuses(conn: Connection, schema: str, ids: Iterable[int]) -> dict[int, dict[str, Any]]:
    """The kind and the status of those of these jobs that exist, by id."""
    with conn.cursor(row_factory=dict_row) as cur:
        return {row["id"]: row for row in cur.execute(_lookup(conn, schema, "job_names"), {"ids": sorted(set(ids))})}


def job_steps(
    conn: Connection, schema: str, job_id: int, *, limit: int | None = None, chars: int | None = None
) -> list[dict[str, Any]]:
    """The steps of a job in their order, each with the columns that `job_steps` in operator.sql describes.

    `supervisor.story` puts them into words.
    """
    with conn.cursor(row_factory=dict_row) as cur:
        steps = cur.execute(_lookup(conn, schema, "job_steps"), {"ids": [job_id], "most": limit, "chars": chars})
        return [{name: value for name, value in step.items() if name != "job_id"} for step in steps]


def _lookup(conn: Connection, schema: str, name: str) -> bytes:
    return statement(name, schema, may_look_up=PsycopgAdapter(conn).run(may_look_up(schema)))


def read_json(text: str | bytes) -> Any:
    """Decode a payload or a value. Plain SQL may have stored one that is nested too deeply for Python."""
    try:
        return json.loads(text)
    except RecursionError, ValueError:
        return "(nested too deeply to show)"


def now(conn: Connection, schema: str) -> datetime:
    """The database's clock."""
    with conn.cursor(row_factory=tuple_row) as cur:
        row = cur.execute(statement("now", schema)).fetchone()
        return datetime.fromtimestamp(row[0] if row else 0.0, UTC)
