"""The database side of `supervisor demo`: a schema of its own, and counts of what happened in it.

    lock the schema --> migrate, create lab_call --> questions --> drop the schema

Always true: a schema that was not made by a demo is never dropped. Two demos never share a schema, because an advisory
lock protects it as long as the connection lives.

Elsewhere: which answers are expected (tools/demo/stages.py); the handlers that write to lab_call (handlers/lab.py).
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, Final, LiteralString

from psycopg import Connection, sql
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from supervisor.core.db.connections.link import connect, connect_sync, is_pooled, service_conninfo
from supervisor.core.db.connections.service_connection import ServiceConnection
from supervisor.core.db.queries.operator import translate_database_errors
from supervisor.core.db.schema.citus import drop_queue_sql
from supervisor.core.db.schema.migrate import migrate
from supervisor.errors import SettingsInvalid, SupervisorError

SCHEMA: Final = "supervisor_demo"
_SCHEMA_IDENTIFIER: Final = sql.Identifier(SCHEMA)
_CREATE_CALL_TABLE: Final = """
create table {schema}.lab_call (
    kind text, job_id bigint, attempt int, pid int, at timestamptz default clock_timestamp()
)
"""  # no primary key, so that a second call of a handler is recorded too


class SchemaTaken(SupervisorError):
    """The demo's schema is in use."""


@dataclass(frozen=True, slots=True)
class SessionJobs:
    """The jobs that one session holds. `started` are those whose handler was called, `unstarted` the others."""

    session: int
    name: str
    started: list[int]
    unstarted: list[int]


@dataclass(frozen=True, slots=True)
class DemoJobState:
    """The state of one job."""

    id: int
    kind: str
    status: str
    attempts: int
    crashes: int
    reason: str | None
    error: str | None


class LabDatabase:
    """The demo's schema, used over one connection."""

    def __init__(self, conn: Connection, conninfo: str) -> None:
        self.connection = conn
        self.conninfo = conninfo
        self.calls_conninfo = _with_setting(conninfo, f"search_path={SCHEMA}")
        """The conninfo for handlers. Its search_path finds the table `lab_call` without the schema's name."""

    async def another_connection(self) -> ServiceConnection:
        """Open another connection, with the settings of a worker's connection."""
        conninfo = service_conninfo(self.conninfo, "pg-supervisor demo", 5.0)
        return await connect(conninfo, statement_timeout_s=15.0, connect_timeout_s=5.0)

    def _rows(self, query: LiteralString, parameters: Sequence[object] = ()) -> list[tuple[Any, ...]]:
        return self.connection.execute(sql.SQL(query).format(schema=_SCHEMA_IDENTIFIER), parameters).fetchall()

    def statuses(self) -> dict[str, int]:
        """The number of jobs in each status."""
        return dict(self._rows("select status, count(*) from {schema}.jobs group by 1"))

    def count_handler_calls(self, ids: Sequence[int]) -> int:
        """How often handlers were called for the jobs *ids*."""
        return int(self._rows("select count(*) from {schema}.lab_call where job_id = any (%s)", [list(ids)])[0][0])

    def handler_pids(self, ids: Sequence[int]) -> set[int]:
        """The pids of the processes that ran handlers for the jobs *ids*."""
        return {row[0] for row in self._rows("select pid from {schema}.lab_call where job_id = any (%s)", [list(ids)])}

    def since_last_first_call_s(self, ids: Sequence[int]) -> float:
        """Seconds since the last of the jobs was called for the first time, by the database's clock."""
        query: LiteralString = (
            "select extract(epoch from clock_timestamp() - max(x.at))::float8 from "
            "(select min(at) as at from {schema}.lab_call where job_id = any (%s) group by job_id) x"
        )
        return float(self._rows(query, [list(ids)])[0][0] or 0.0)

    def count_unfinished(self, ids: Sequence[int]) -> int:
        """How many of the jobs are queued or running."""
        return int(self._rows("select count(*) from {schema}.job where id = any (%s)", [list(ids)])[0][0])

    def count_claimed(self, ids: Sequence[int]) -> int:
        """How many of the jobs are held by a session."""
        query: LiteralString = "select count(*) from {schema}.job where id = any (%s) and lease is not null"
        return int(self._rows(query, [list(ids)])[0][0])

    def count_held_by(self, session: int, ids: Sequence[int]) -> int:
        """How many of the jobs *session* still holds."""
        query: LiteralString = "select count(*) from {schema}.job where id = any (%s) and lease = %s"
        return int(self._rows(query, [list(ids), session])[0][0])

    def session_running(self, job_id: int) -> SessionJobs | None:
        """The session that holds *job_id* while its handler runs, with all its jobs; None before that."""
        query: LiteralString = (
            "select s.id, s.name, j.id, exists (select from {schema}.lab_call c where c.job_id = j.id) "
            "from {schema}.job j join {schema}.session s on s.id = j.lease "
            "where j.lease = (select lease from {schema}.job where id = %s) order by j.id"
        )
        rows = self._rows(query, [job_id])
        started = [row[2] for row in rows if row[3]]
        if job_id not in started:
            return None
        return SessionJobs(rows[0][0], rows[0][1], started, [row[2] for row in rows if not row[3]])

    def outcomes(self, ids: Sequence[int]) -> list[DemoJobState]:
        """The state of each of the jobs."""
        query: LiteralString = (
            "select id, kind, status, attempts, crashes, reason, last_error "
            "from {schema}.jobs where id = any (%s) order by id"
        )
        return [DemoJobState(*row) for row in self._rows(query, [list(ids)])]

    def shortest_retry_s(self, kind: str, after_attempt: int) -> float | None:
        """The shortest time between the calls of attempt *after_attempt* and of the next one, over jobs of *kind*."""
        query: LiteralString = (
            "select min(extract(epoch from b.at - a.at))::float8 from {schema}.lab_call a "
            "join {schema}.lab_call b on b.job_id = a.job_id and b.attempt = a.attempt + 1 "
            "where a.kind = %s and a.attempt = %s"
        )
        seconds = self._rows(query, [kind, after_attempt])[0][0]
        return None if seconds is None else float(seconds)


@contextmanager
def lab_database(conninfo: str) -> Iterator[LabDatabase]:
    """Create the demo's schema, and drop it at the end.

    Raises:
        SchemaTaken: Another demo uses the schema, or a schema of this name was not made by a demo.
        DatabaseUnavailable: The database cannot be reached.
        SettingsInvalid: The address leads through a pooler.
        StatementRefused: The server refused a statement.
    """
    with (
        translate_database_errors(SCHEMA),
        connect_sync(service_conninfo(conninfo, "pg-supervisor demo", 5.0), statement_timeout_s=0) as conn,
    ):
        _lock_schema(conn)
        _drop(conn)
        try:
            migrate(conninfo, SCHEMA)
            conn.execute(sql.SQL(_CREATE_CALL_TABLE).format(schema=_SCHEMA_IDENTIFIER))
            yield LabDatabase(conn, conninfo)
        finally:
            if not conn.closed:
                _drop(conn)


def without_disk_waits(conninfo: str) -> str:
    """Make *conninfo* commit without waiting for the disk. The demo's schema is dropped anyway.

    Right after an installation the disk is busy, and one flush can take longer than the demo's whole lease.
    """
    return _with_setting(conninfo, "synchronous_commit=off")


def _with_setting(conninfo: str, setting: str) -> str:
    return make_conninfo(conninfo, options=f"{conninfo_to_dict(conninfo).get('options') or ''} -c{setting}".strip())


def _lock_schema(conn: Connection) -> None:
    if is_pooled(conn):
        remedy = "connect directly to the server, or list a session-mode pooler in SUPERVISOR_DIRECT_HOSTS"
        raise SettingsInvalid([f"the connection goes through a pooler, which would keep the demo's lock: {remedy}"])
    row = conn.execute("select pg_try_advisory_lock(hashtextextended('pg-supervisor demo', 0))").fetchone()
    if not row or not row[0]:
        raise SchemaTaken("another `supervisor demo` runs in this database: wait for it, or use another database")
    schema_exists, is_demo_schema = conn.execute(
        "select to_regnamespace(%s) is not null, to_regclass(%s) is not null", (SCHEMA, f"{SCHEMA}.lab_call")
    ).fetchone() or (False, False)
    if schema_exists and not is_demo_schema:
        raise SchemaTaken(f"schema {SCHEMA!r} exists and is not a demo's: drop or rename it, or use another database")


def _drop(conn: Connection) -> None:
    conn.execute("set client_min_messages = warning")
    conn.execute(drop_queue_sql(SCHEMA).encode())
