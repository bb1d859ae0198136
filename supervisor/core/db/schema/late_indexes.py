"""Builds indexes on large tables after the migration. A migration requests one with `create index concurrently`.

    the table is small --> built in the migration's transaction
    the table is large --> left out there; `migrate` builds it after its commit, while jobs are added and claimed

Always true: these indexes affect only speed, never correctness. If a build is interrupted, the next `migrate` resumes
it.

Elsewhere: the transaction (migrate.py, script.py); the doctor reports an index that is missing.
"""

import re
import secrets
import time
from typing import Final, NamedTuple

import psycopg
from psycopg import sql
from psycopg.rows import tuple_row

from supervisor.core.adapters.psycopg import conninfo_of
from supervisor.core.db import statements
from supervisor.core.db.connections.cancelling import cancelled_when
from supervisor.core.db.connections.link import connect_sync, is_pooled

SMALL_BYTES = 16 * 2**20
"""Indexing a table of this size blocks claims no longer than a migration's wait for a lock does."""

_CONCURRENT_INDEX: Final = re.compile(r"^create index concurrently (\w+) on \{schema\}\.(\w+) ([^;]+);", re.MULTILINE)
_PARTITIONS: Final = """
select c.oid, c.relname from pg_catalog.pg_class c
 where c.relkind = 'r' and (c.oid = '{{schema}}.{table}'::regclass
       or c.oid in (select relid from pg_catalog.pg_partition_tree('{{schema}}.{table}')))"""
_IF_SMALL: Final = """\
do $late$ begin
    if (select sum(pg_catalog.pg_relation_size(oid)) from ({parts}) p) <= {small} then
        create index {name} on {{schema}}.{table} {definition};
    else
        raise notice 'index {name} is left to `supervisor migrate`, which builds it without stopping the services';
    end if;
end $late$;"""
_IS_WAITING: Final = "select from pg_catalog.pg_stat_activity where wait_event_type = 'Lock' and starts_with(query, %s)"
_IS_VALID: Final = "select indisvalid from pg_catalog.pg_index where indexrelid = pg_catalog.to_regclass(%s)"


class LateIndex(NamedTuple):
    """An index, its table, and the rest of its definition."""

    name: str
    table: str
    definition: str


def in_transaction(migration: str) -> str:
    """The text of a *migration* as it runs in a transaction: it builds these indexes only on small tables."""

    def if_small(match: re.Match[str]) -> str:
        index = LateIndex(*match.groups())
        return _IF_SMALL.format(parts=_PARTITIONS.format(table=index.table), small=SMALL_BYTES, **index._asdict())

    return _CONCURRENT_INDEX.sub(if_small, migration)


def wanted() -> list[LateIndex]:
    """All such indexes."""
    return [
        LateIndex(*match)
        for _, text in statements.scripts("schema/migrations")
        for match in _CONCURRENT_INDEX.findall(text)
    ]


def missing(conn: psycopg.Connection, schema: str) -> list[LateIndex]:
    """The indexes that are still to be built."""
    return [index for index in wanted() if not _valid(conn, schema, index.name)]


def build(conn: psycopg.Connection, schema: str, index: LateIndex, *, wait_s: float, blocking_s: float) -> None:
    """Build *index*. Raises psycopg.OperationalError if a wait times out.

    Args:
        conn: In autocommit.
        wait_s: The longest wait for an older transaction. This wait blocks nobody.
        blocking_s: The longest wait for a lock while acknowledgements queue up behind it.
    """

    def run(text: str) -> list[tuple[int, str]]:
        cur = conn.cursor(row_factory=tuple_row).execute(statements.render(text, schema).encode())
        return cur.fetchall() if cur.description else []

    def concurrently(text: str) -> None:
        if not is_pooled(conn):
            run(text)
            return
        # This statement cannot use a local lock_timeout, and a session setting would leak through the pooler.
        with connect_sync(conninfo_of(conn), statement_timeout_s=0) as watcher:
            monitor = _LockWaitMonitor(watcher, wait_s)
            try:
                with cancelled_when(conn, monitor.is_too_long, after_s=0.0):
                    run(f"{monitor.mark} {text}")
            except psycopg.errors.QueryCanceled as error:
                if monitor.cause is None:
                    raise
                raise monitor.cause from error

    if not is_pooled(conn):
        run(f"set lock_timeout = {int(wait_s * 1000)}")
    try:
        # PostgreSQL cannot build concurrently on a partitioned table. But it adopts the indexes of the partitions.
        for _, table in run(_PARTITIONS.format(table=index.table)):
            name = index.name if table == index.table else f"{table}_{index.name}"
            if not _valid(conn, schema, name):
                concurrently(f"drop index concurrently if exists {{schema}}.{_quoted(name)}")
                concurrently(
                    f"create index concurrently {_quoted(name)} on {{schema}}.{_quoted(table)} {index.definition}"
                )
        if not _valid(conn, schema, index.name):
            with conn.transaction():
                run(f"set local lock_timeout = {int(blocking_s * 1000)}")
                run(f"create index {index.name} on {{schema}}.{index.table} {index.definition}")
    finally:
        if not conn.broken and not is_pooled(conn):
            run("reset lock_timeout")


class _LockWaitMonitor:
    """Emulates lock_timeout by polling how long the statement that begins with `mark` has waited for a lock.

    *watcher* is in autocommit: the build would wait for a transaction that has taken a snapshot.

    Attributes:
        cause: The reason to cancel the statement, or None.
    """

    def __init__(self, watcher: psycopg.Connection, timeout_s: float) -> None:
        self.mark = f"/* {secrets.token_hex(8)} */"
        self.cause: psycopg.Error | None = None
        self._watcher = watcher
        self._timeout_s = timeout_s
        self._waiting_since: float | None = None

    def is_too_long(self) -> bool:
        """Poll once. If polling fails, return True, because the wait would otherwise be unbounded."""
        try:
            cur = self._watcher.execute(_IS_WAITING, (self.mark,))
        except psycopg.Error as error:
            self.cause = self.cause or psycopg.OperationalError(
                f"no session of the pooler could watch the build: {error}"
            )
            return True
        now = time.monotonic()
        self._waiting_since = (self._waiting_since or now) if cur.rowcount else None
        if self._waiting_since is not None and now - self._waiting_since >= self._timeout_s:
            self.cause = psycopg.errors.LockNotAvailable("canceling statement due to lock timeout")
        return self.cause is not None


def _valid(conn: psycopg.Connection, schema: str, name: str) -> bool:
    row = conn.cursor(row_factory=tuple_row).execute(_IS_VALID, (f"{_quoted(schema)}.{_quoted(name)}",)).fetchone()
    return bool(row and row[0])


def _quoted(name: str) -> str:
    return sql.Identifier(name).as_string(None)
