"""A database of its own for each test, copied from a migrated template.

    template (once per server: migrate, effects table) --create database--> Database --drop, forced--> gone

Always true: a test sees only its own jobs, and what it leaves connected does not outlive it.
"""

import itertools
import os
import time
from collections.abc import Callable, Sequence
from typing import Any, ClassVar, Final

import psycopg
import pytest

from supervisor.core.db.schema.migrate import functions_digest, migrate
from supervisor.core.db.schema.roles import grants
from tests.support.servers import GROUPS, PREFIX, ROLE, Server
from tests.support.waiting import DEADLINE_S

TEMPLATE: Final = "supervisor_template"
SCHEMA: Final = "supervisor"
EFFECTS: Final = """
create table effects (
    job_id  bigint not null,
    kind    text not null,
    attempt int not null,
    pid     int not null,
    at      timestamptz not null default clock_timestamp(),
    note    text not null default ''
)
"""  # no unique index: a job that runs twice must show
SHOP: Final = "create table if not exists business (id int primary key)"  # a table of the caller's own
_PATIENT: Final = "-cstatement_timeout=0 -clock_timeout=10s -cidle_in_transaction_session_timeout=0"
_OWN_TABLES: Final = """
grant create on schema public to {groups};
grant all on all tables in schema public to {groups};
grant all on all sequences in schema public to {groups};
alter default privileges in schema public grant all on tables to {groups};
alter default privileges in schema public grant all on sequences to {groups};
""".format(groups=", ".join(GROUPS.values()))

_numbers = itertools.count(1)
Row = tuple[Any, ...]


class Database:
    """One database on one server, for one test."""

    before_migration: ClassVar[Callable[[str], None] | None] = None
    """Called with the connection string of an empty template, so that another release can create the schema."""
    _open: ClassVar[dict[str, Database]] = {}

    def __init__(self, server: Server, name: str) -> None:
        self.server = server
        self.name = name
        self.schema = SCHEMA
        self.conninfo = server.conninfo(name)
        self._watcher: psycopg.Connection[Row] | None = None
        self._given: list[psycopg.Connection[Row]] = []
        self._granted: set[str] = set()
        self._open[self.conninfo] = self

    @classmethod
    def at(cls, conninfo: str) -> Database | None:
        """The database whose owner has this address."""
        return cls._open.get(conninfo)

    @classmethod
    def create(cls, server: Server, *, migrated: bool = True) -> Database:
        """Make a fresh database; unmigrated ones are empty, without the effects table too."""
        name = f"t_{os.getpid()}_{next(_numbers)}"
        template = _ensure_template(server) if migrated else "template0"
        server.execute(f"create database {name} owner {ROLE} template {template} strategy file_copy")
        return cls(server, name)

    def drop(self) -> None:
        """Close what was given out and drop the database, even if others are connected."""
        for conn in (*self._given, *([self._watcher] if self._watcher else [])):
            conn.close()
        self._open.pop(self.conninfo, None)
        self.server.start()
        self.server.execute(f"drop database if exists {self.name} with (force)")

    def grant_roles(self, schema: str) -> bool:
        """Give the server's roles the rights of `migrate --roles`, once. False if *schema* is of another release."""
        if schema in self._granted:
            return True
        with psycopg.connect(self.conninfo, application_name="test grants", options=_PATIENT) as conn:
            try:
                made_by = conn.execute(f'select functions from "{schema}".migration order by version desc'.encode())
            except psycopg.errors.UndefinedTable, psycopg.errors.UndefinedColumn:
                return False
            if made_by.fetchone() != (functions_digest(schema),):
                return False
            conn.execute("".join([*grants(schema, GROUPS), _OWN_TABLES]).encode())
            conn.execute(f'update "{schema}".migration set roles = %s where roles is null'.encode(), [PREFIX])
        self._granted.add(schema)
        return True

    # -- connections --------------------------------------------------------------------

    def connect(self, *, autocommit: bool = True, application_name: str = "test") -> psycopg.Connection[Row]:
        """Open a connection; it is closed at the end of the test if the test does not."""
        conn = psycopg.connect(self.conninfo, autocommit=autocommit, application_name=application_name)
        self._given.append(conn)
        return conn

    async def aconnect(
        self, *, autocommit: bool = True, application_name: str = "test"
    ) -> psycopg.AsyncConnection[Row]:
        """Open an async connection; the test closes it (`async with await db.aconnect() as conn`)."""
        return await psycopg.AsyncConnection.connect(
            self.conninfo, autocommit=autocommit, application_name=application_name
        )

    # -- questions ----------------------------------------------------------------------

    def rows(self, sql: str, params: Sequence[object] | dict[str, object] | None = None) -> list[Row]:
        """Return all rows, over a connection kept for such questions; it is made anew if the server went away."""
        for attempt in (1, 2):
            if self._watcher is None or self._watcher.closed:
                self._watcher = psycopg.connect(self.conninfo, autocommit=True, application_name="test watcher")
                # The tables a test changes under it would spoil prepared statements.
                self._watcher.prepare_threshold = None
            try:
                done = self._watcher.execute(sql.encode(), params)
                return done.fetchall() if done.description is not None else []
            except psycopg.OperationalError:
                self._watcher.close()
                if attempt == 2:
                    raise
        raise AssertionError("unreachable")

    def execute(self, sql: str, params: Sequence[object] | dict[str, object] | None = None) -> None:
        self.rows(sql, params)

    def value(self, sql: str, params: Sequence[object] | dict[str, object] | None = None) -> Any:
        """Return the first column of the only row; None if there is no row."""
        found = self.rows(sql, params)
        assert len(found) <= 1, f"{len(found)} rows instead of one for: {sql}"
        return found[0][0] if found else None

    def wait_for(
        self,
        sql: str,
        expected: object,
        deadline_s: float = DEADLINE_S,
        params: Sequence[object] | dict[str, object] | None = None,
    ) -> None:
        """Ask *sql* until its value is *expected*; a server that is away for now is waited for too."""
        began = time.monotonic()
        pause = 0.005
        while True:
            try:
                seen = self.value(sql, params)
            except psycopg.OperationalError as exc:
                seen = exc
            if seen == expected:
                return
            if time.monotonic() - began > deadline_s:
                pytest.fail(f"not within {deadline_s:g} s: {expected!r} from {sql!r}; last seen: {seen!r}")
            time.sleep(pause)
            pause = min(pause * 1.5, 0.1)

    def statuses(self) -> dict[str, int]:
        """Return how many jobs have each status, from the public view."""
        return dict(self.rows(f"select status::text, count(*)::int from {self.schema}.jobs group by 1 order by 1"))

    def effects(self, note: str | None = None) -> dict[int, int]:
        """Return how many effects each job left (with this note)."""
        return dict(
            self.rows(
                "select job_id, count(*)::int from effects where %(note)s::text is null or note = %(note)s group by 1",
                {"note": note},
            )
        )

    def server_sessions(self, application_name: str = "supervisor%") -> list[Row]:
        """Return (pid, application_name, state, query) of the sessions in this database whose name is like it."""
        return self.rows(
            "select pid, application_name, state, query from pg_stat_activity"
            " where datname = current_database() and application_name like %s order by pid",
            [application_name],
        )

    def terminate_sessions(self, application_name: str = "supervisor%") -> int:
        """End those sessions on the server's side and return how many there were."""
        found = self.rows(
            "select pg_terminate_backend(pid) from pg_stat_activity"
            " where datname = current_database() and application_name like %s and pid <> pg_backend_pid()",
            [application_name],
        )
        return len(found)


def _ensure_template(server: Server) -> str:
    exists = server.execute(f"select 1 from pg_database where datname = '{TEMPLATE}'")
    if not exists:
        making = f"{TEMPLATE}_new"
        server.execute(f"drop database if exists {making} with (force)")
        _as_role(server, f"create database {making} template template0")
        if Database.before_migration:
            Database.before_migration(server.conninfo(making))
        migrate(server.conninfo(making), schema=SCHEMA)
        with psycopg.connect(server.conninfo(making), autocommit=True) as conn:
            conn.execute(EFFECTS.encode())
        _shrink(server, making)
        # It gets its name when complete: a migration that fails is tried again by the next test.
        _as_role(server, f"alter database {making} rename to {TEMPLATE}")
    return TEMPLATE


def _shrink(server: Server, name: str) -> None:
    """Leave fewer files and pages in the catalogs of a database that is copied thousands of times."""
    with psycopg.connect(server.superuser_conninfo(name), autocommit=True) as conn:
        conn.execute("delete from pg_description where objoid < 16384")  # the help texts of built-in objects
        [tables] = conn.execute(
            "select string_agg(oid::regclass::text, ', ') from pg_class"
            " where relkind = 'r' and oid < 16384 and not relisshared"
        ).fetchone()
        conn.execute(f"vacuum full {tables}")


def _as_role(server: Server, sql: str) -> None:
    with psycopg.connect(server.conninfo(), autocommit=True) as conn:
        conn.execute(sql.encode())
