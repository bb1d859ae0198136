"""One database for the tests of a file that are marked `shares_db`: one by one, or all of them by `pytestmark`.

A new database and its first sessions cost far more than a short test. So the next marked test gets the same database,
with its tables and sequences reset, and the same connections. With TEST_FULL=1 each test gets a database of its own.

Always true: a test that has changed the schema, rights or settings, or has run VACUUM or ANALYZE, passes nothing on.

The tables keep the dead rows of earlier tests. So mark a test `own_db` if it counts pages or reads statistics.
"""

from collections.abc import Iterator

import psycopg
import pytest
from psycopg import pq, sql

from tests.support.database import SHOP, Database
from tests.support.queue import Conn
from tests.support.servers import Server
from tests.support.sizes import FULL

shares_db = pytest.mark.usefixtures("shared_dbs")
own_db = pytest.mark.own_db

_PREPARE_THRESHOLD = 5  # psycopg's default
_CATALOGS = ("proc", "trigger", "constraint", "policy", "namespace", "rewrite", "attrdef", "type", "default_acl")
_VERSIONS = " union all ".join(
    [
        "select concat_ws(' ', xmin, relpages, reltuples) from pg_class where oid >= 16384",
        "select xmin::text from pg_attribute where attrelid >= 16384",
        "select xmin::text from pg_database where datname = current_database()",
        "select xmin::text from pg_db_role_setting",
        *(f"select xmin::text from pg_{name} where oid >= 16384" for name in _CATALOGS),
    ]
)
_SCHEMA_STATE = f"select count(*), sum(hashtext(version)) from ({_VERSIONS}) as catalog (version)"
_USED_TABLES = """
select oid::regclass::text from pg_class where oid >= 16384 and relkind = 'r' and relpersistence <> 't'
   and pg_relation_size(oid) > 0
"""
_OTHER_SESSIONS = """
select count(*) from pg_stat_activity
 where datname = current_database() and pid <> pg_backend_pid() and pid <> all (%s) and usename is not null
"""


class SharedDatabase(Database):
    """A database that can be reset, and that reuses its connections afterwards."""

    def __init__(self, server: Server) -> None:
        super().__init__(server, Database.create(server).name)
        self._idle: list[Conn] = []
        self._keeper = psycopg.connect(self.conninfo, autocommit=True, application_name="test keeper")
        self._keeper.execute(SHOP)  # the fixture `shop` would change the schema in each test
        self._schema_state = self._keeper.execute(_SCHEMA_STATE, prepare=True).fetchone()
        self._inserts = [
            f"insert into {table} select * from json_populate_recordset(null::{table}, {sql.quote(rows)})"
            for (table,) in self._keeper.execute(_USED_TABLES, prepare=True).fetchall()
            if (rows := self._keeper.execute(f"select json_agg(t)::text from {table} t").fetchone()[0])
        ]

    def connect(self, *, autocommit: bool = True, application_name: str = "test") -> Conn:
        if not self._idle:
            return super().connect(autocommit=autocommit, application_name=application_name)
        conn = self._idle.pop(0)
        conn.execute("select set_config('application_name', %s, false)", [application_name])
        conn.autocommit = autocommit
        return conn

    def drop(self) -> None:
        self._keeper.close()
        super().drop()

    def reset(self) -> bool:
        """Undo what a test has left in sessions, tables and sequences; False if that is not possible."""
        try:
            kept = self._reset_sessions()
            if self._keeper.execute(_OTHER_SESSIONS, [kept]).fetchone() != (0,):
                return False
            if self._keeper.execute(_SCHEMA_STATE, prepare=True).fetchone() != self._schema_state:
                return False
        except psycopg.OperationalError:  # the test has ended sessions, or has stopped the server
            return False
        deletes = [f"delete from {table}" for (table,) in self._keeper.execute(_USED_TABLES, prepare=True).fetchall()]
        restart = "select setval(seqrelid, seqstart, false) from pg_sequence"
        self._keeper.execute("; ".join([*deletes, *self._inserts, restart]), prepare=False)
        return True

    def _reset_sessions(self) -> list[int]:
        """Reset the connections that were given out, and return their pids."""
        self._idle = [conn for conn in self._given if not conn.closed]
        sessions = [*self._idle, *([self._watcher] if self._watcher else [])]
        for conn in sessions:
            if conn.info.transaction_status != pq.TransactionStatus.IDLE:
                conn.rollback()
            conn.autocommit, conn.isolation_level, conn.read_only = True, None, None
            conn.prepare_threshold = None if conn is self._watcher else _PREPARE_THRESHOLD
            conn.execute("reset all; unlisten *; discard sequences; select pg_advisory_unlock_all()", prepare=False)
            list(conn.notifies(timeout=0))
        return [conn.info.backend_pid for conn in sessions]


@pytest.fixture(scope="module")
def shared_dbs() -> Iterator[dict[str, SharedDatabase]]:
    """The shared databases, by the version of the server."""
    found: dict[str, SharedDatabase] = {}
    yield found
    for one in found.values():
        one.drop()


@pytest.fixture
def db(server: Server, request: pytest.FixtureRequest) -> Iterator[Database]:
    """The shared database for a marked test; for all others the usual fresh one."""
    if FULL or "shared_dbs" not in request.fixturenames or request.node.get_closest_marker("own_db"):
        yield request.getfixturevalue("db")
        return
    shared: dict[str, SharedDatabase] = request.getfixturevalue("shared_dbs")
    found = shared.pop(server.version, None) or SharedDatabase(server)
    yield found
    if found.reset():
        shared[server.version] = found
    else:
        found.drop()
