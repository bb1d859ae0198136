"""One database for all cases of a parametrized test, which is marked `@cases_share_db`.

A new database and its first sessions cost far more than a short case. So the next case gets the same database, with its
tables and sequences reset, and the same connections. With TEST_FULL=1 each case gets a database of its own.

Do not mark a test that changes the schema, counts pages or reads statistics.
"""

from collections.abc import Iterator

import pytest
from psycopg import pq, sql

from tests.support.database import Database
from tests.support.queue import Conn
from tests.support.servers import Server
from tests.support.sizes import FULL

cases_share_db = pytest.mark.usefixtures("shared_dbs")


class SharedDatabase(Database):
    """A database that can be reset, and that reuses its connections afterwards."""

    def __init__(self, server: Server) -> None:
        super().__init__(server, Database.create(server).name)
        self._idle: list[Conn] = []
        self._inserts = [
            f"insert into {table} select * from json_populate_recordset(null::{table}, {sql.quote(rows)})"
            for table in self._used_tables()
            if (rows := self.value(f"select json_agg(t)::text from {table} t"))
        ]

    def connect(self, *, autocommit: bool = True, application_name: str = "test") -> Conn:
        if not self._idle:
            return super().connect(autocommit=autocommit, application_name=application_name)
        conn = self._idle.pop(0)
        conn.execute("select set_config('application_name', %s, false)", [application_name])
        conn.autocommit = autocommit
        return conn

    def reset(self) -> None:
        """Undo what a case has left in sessions, tables and sequences."""
        for conn in self._given:
            if conn.info.transaction_status != pq.TransactionStatus.IDLE:
                conn.close()
        self._idle = [conn for conn in self._given if not conn.closed]
        for conn in self._idle:
            conn.autocommit = True
            conn.execute("reset all; unlisten *; discard sequences; select pg_advisory_unlock_all()")
        deletes = [f"delete from {table}" for table in self._used_tables()]
        restart = "select setval(seqrelid, seqstart, false) from pg_sequence"
        self.execute("; ".join([*deletes, *self._inserts, restart]))

    def _used_tables(self) -> list[str]:
        found = self.rows(
            "select oid::regclass::text from pg_class where relkind = 'r'"
            " and relnamespace in (%s::regnamespace, 'public'::regnamespace) and pg_relation_size(oid) > 0",
            [self.schema],
        )
        return [row[0] for row in found]


@pytest.fixture(scope="module")
def shared_dbs() -> Iterator[dict[tuple[str, str], SharedDatabase]]:
    """The shared databases, by the name of the test and the version of the server."""
    found: dict[tuple[str, str], SharedDatabase] = {}
    yield found
    for one in found.values():
        one.drop()


@pytest.fixture
def db(server: Server, request: pytest.FixtureRequest) -> Database:
    """The shared database for a marked test; for all others the usual fresh one."""
    if FULL or "shared_dbs" not in request.fixturenames:
        fresh: Database = request.getfixturevalue("db")
        return fresh
    shared: dict[tuple[str, str], SharedDatabase] = request.getfixturevalue("shared_dbs")
    key = (request.function.__name__, server.version)
    if key in shared:
        shared[key].reset()
    else:
        shared[key] = SharedDatabase(server)
    return shared[key]
