"""Create the schema of a database, or upgrade it to the version of this code.

Migrations only go forward, and each is applied once. All of them run in one transaction under an advisory lock. So any
number of processes may migrate at once, and a failure leaves the schema as it was.

Functions are installed again after each migration, and if their text differs from the installed one. But if a newer
release has installed them, they stay: two releases may have the same schema version and different functions.

If another transaction holds a lock on a table, the migration tries several times, with a short wait each and pauses in
between. A statement that waits for a table lock blocks all later users of the table. Indexes on large tables are
built after the transaction (late_indexes.py). With Citus, the migration stays on its server (citus.py).

Always true: a schema or functions newer than this code are never changed. Supervisors of older releases keep working
after a migration: migrations only add things, and functions keep their names and parameters until no released version
calls them (CONTRIBUTING.md).
"""

import hashlib
import random
import time
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

import psycopg
from psycopg import sql
from psycopg.rows import tuple_row

from supervisor.db import statements
from supervisor.db.connections.link import connect_sync, first_line, service_conninfo
from supervisor.db.schema import (
    carried_rights,
    citus,
    expected_release,
    installing,
    late_indexes,
    naming,
    own_tables,
    roles,
)
from supervisor.db.schema.rights import TABLES
from supervisor.errors import CitusUnsupported, DatabaseUnavailable, SchemaMissing, SchemaTooNew, SettingsInvalid
from supervisor.runtime.version import VERSION, older

_LOCK: Final = "select pg_advisory_xact_lock(hashtextextended('pg-supervisor migrate ' || %s, 0))"
_BUILDS: Final = "select pg_try_advisory_xact_lock(hashtextextended('pg-supervisor indexes ' || {schema_literal}, 0))"
PARTITIONS_AHEAD: Final = 3
TABLE: Final = (
    "create table if not exists {schema}.migration (version integer primary key, name text not null, "
    "applied_at timestamptz not null default clock_timestamp(), functions text)"
)
COLUMN: Final = "alter table {schema}.migration add column if not exists functions_by text"
_CONNECT_S: Final = 10.0
LOCK_WAIT_S: Final = 0.2
"""How long one try waits for a table lock. Statements that need the table later have to wait behind it."""
_PAUSES_S: Final = (1.0, 2.0, 3.0)
_NO_LIMITS: Final = (
    "select set_config(name, '0', true) from unnest(array['statement_timeout', 'lock_timeout', 'transaction_timeout', "
    "'idle_in_transaction_session_timeout']) as name where current_setting(name, true) is not null"
)
_HOLDER: Final = """
select a.pid, a.application_name, extract(epoch from clock_timestamp() - a.xact_start)::int
  from pg_catalog.pg_locks l
  join pg_catalog.pg_class c on c.oid = l.relation
  join pg_catalog.pg_namespace n on n.oid = c.relnamespace
  join pg_catalog.pg_stat_activity a on a.pid = l.pid
 where n.nspname = %s and l.granted and a.xact_start is not null and a.pid <> pg_catalog.pg_backend_pid()
 order by a.xact_start
 limit 1
"""


@dataclass(frozen=True, slots=True)
class MigrationReport:
    """What `migrate` has done.

    Attributes:
        before, after: The version of the schema before and after it.
        applied: The migrations that were applied.
        functions_installed: Whether the functions were installed.
        functions_of: The newer release whose functions were left as they are. None if there is none.
        roles: The roles that were granted their rights.
        named: The name that the database has got now. None if it has got none, or had it before.
        earlier_ids: The last job id that it gave out before it got that name; else 0.
    """

    schema: str
    before: int
    after: int
    applied: tuple[str, ...]
    functions_installed: bool
    functions_of: str | None = None
    roles: tuple[str, ...] = ()
    named: str | None = None
    earlier_ids: int = 0


class Installed(NamedTuple):
    """What a database has: the schema's version, a digest of its functions, and the release that installed them."""

    version: int | None
    functions: str | None = None
    functions_by: str | None = None


def version_of(migration: str) -> int:
    """The schema version that the migration of this name makes."""
    return int(migration.split("_", 1)[0])


def known_version() -> int:
    """The newest schema version that this code knows."""
    return max(version_of(name) for name, _ in statements.scripts("schema/migrations"))


def functions_digest(schema: str) -> str:
    """A digest of the text of this code's functions."""
    digest = hashlib.sha256()
    for name, text in statements.scripts("schema/functions"):
        digest.update(f"{name}\0{statements.render(text, schema)}\0".encode())
    return digest.hexdigest()


def migrate(
    conninfo: str,
    schema: str = "supervisor",
    *,
    lock_timeout_s: float = 60.0,
    role_prefix: str | None = None,
    database_name: str | None = None,
) -> MigrationReport:
    """Create *schema*, or upgrade it to this version. This is one transaction, on the server that accepts writes.

    Args:
        lock_timeout_s: For how many seconds the migration tries again while other transactions hold locks that it
            needs. Each try waits at most LOCK_WAIT_S for a lock. Claims and enqueues wait behind it, and go on between
            two tries.
        role_prefix: Also create the roles with this prefix, and grant them the rights in rights.py. None: if something
            was installed, roles that were created earlier get their rights again.
        database_name: Give the database this name, and the range of job ids that belongs to it (naming.py). None
            leaves both as they are.

    Raises:
        SchemaTooNew: The schema is newer than this code. Nothing was changed.
        SettingsInvalid: The database has another name, or ids above those of this one. Nothing was changed.
        RolesRefused: The roles cannot be created. Nothing was changed.
        CitusUnsupported: The queue cannot work in this set-up of Citus. Nothing was changed.
        DatabaseUnavailable: The server could not be reached, or a lock was not available in time. Nothing was changed,
            unless the error says that only an index is missing.
    """
    statements.check_schema(schema)
    made = service_conninfo(conninfo, "pg-supervisor migrate", _CONNECT_S)
    until, tries = time.monotonic() + lock_timeout_s, 0
    with connect_sync(made, statement_timeout_s=0) as conn:
        conn.isolation_level = psycopg.IsolationLevel.READ_COMMITTED
        while True:
            tries += 1
            try:
                with conn.transaction():
                    report = _migrate(conn, schema, min(LOCK_WAIT_S, lock_timeout_s), role_prefix, database_name)
                    unfinished = late_indexes.missing(conn, schema)
                break
            except (psycopg.errors.LockNotAvailable, psycopg.errors.DeadlockDetected) as error:
                pause = random.uniform(0.5, 1.0) * _PAUSES_S[min(tries, len(_PAUSES_S)) - 1]
                if time.monotonic() + pause > until:
                    raise DatabaseUnavailable(_blocked(conn, schema, tries, lock_timeout_s), 0.0) from error
                time.sleep(pause)
            except psycopg.OperationalError as error:
                raise DatabaseUnavailable(f"migration undone: {first_line(error)}", 0.0) from error
            except psycopg.Error as error:
                if error.sqlstate == naming.REFUSED:
                    raise SettingsInvalid([first_line(error)]) from error
                if error.sqlstate == citus.REFUSED:
                    raise CitusUnsupported(first_line(error)) from error
                raise
        if unfinished:
            _build_indexes(conn, made, schema, lock_timeout_s)
    return report


def _build_indexes(guard: psycopg.Connection, conninfo: str, schema: str, patience_s: float) -> None:
    """Build the indexes that migrations have left, unless another process does. *guard* holds the lock for that."""
    with guard.transaction(), connect_sync(conninfo, statement_timeout_s=0) as conn:
        cur = guard.cursor(row_factory=tuple_row)
        cur.execute(_NO_LIMITS)
        # Without parameters the statement leaves no snapshot behind, which the build would wait for.
        if cur.execute(statements.render(_BUILDS, schema).encode(), prepare=False).fetchone() != (True,):
            return
        tries = 0
        while left := late_indexes.missing(conn, schema):
            began, tries = time.monotonic(), tries + 1
            try:
                late_indexes.build(conn, schema, left[0], wait_s=patience_s, blocking_s=LOCK_WAIT_S)
            except psycopg.OperationalError as error:
                pause = _PAUSES_S[min(tries, len(_PAUSES_S)) - 1]
                patience_s -= time.monotonic() - began + pause
                if patience_s < LOCK_WAIT_S or not isinstance(error, psycopg.errors.LockNotAvailable):
                    raise DatabaseUnavailable(
                        f"schema {schema} is migrated and usable, but its index {left[0].name} is not built: "
                        f"{first_line(error)}. Wait until long transactions have ended, and migrate again",
                        0.0,
                    ) from error
                time.sleep(pause)


def _blocked(conn: psycopg.Connection, schema: str, tries: int, patience_s: float) -> str:
    """Say why a migration has given up, and name the oldest transaction that holds a lock on the schema's tables."""
    row = conn.cursor(row_factory=tuple_row).execute(_HOLDER, (schema,)).fetchone()
    who = "" if row is None else f", the oldest is that of pid {row[0]} ({row[1] or 'no name'}), open for {row[2]} s"
    return (
        f"migration undone: in {tries} tries within {patience_s:g} s other transactions held locks that it needs{who}. "
        "Nothing was changed: wait until they have ended, or end them, and migrate again"
    )


def _migrate(
    conn: psycopg.Connection, schema: str, lock_wait_s: float, role_prefix: str | None, database_name: str | None
) -> MigrationReport:
    cur = conn.cursor(row_factory=tuple_row)
    # The time limits of the role are meant for other work. Behind a pooler the session still has them. Without limits,
    # this waits for another migration as long as that takes.
    cur.execute(_NO_LIMITS)
    cur.execute(_LOCK, (schema,))
    cur.execute("select set_config('lock_timeout', %s, true)", (f"{int(lock_wait_s * 1000)}ms",))
    cur.execute(citus.STAY_LOCAL.encode())
    cur.execute(citus.refusals(schema, TABLES).encode())
    name = sql.Identifier(schema)
    cur.execute("select 1 from pg_catalog.pg_namespace where nspname = %s", (schema,))
    if cur.fetchone() is None:  # "create schema if not exists" needs the right to create even if the schema exists
        cur.execute(sql.SQL("create schema {}").format(name))
    for statement in (TABLE, COLUMN):
        cur.execute(statements.render(statement, schema).encode())
    cur.execute(sql.SQL("select coalesce(max(version), 0) from {}.migration").format(name))
    row = cur.fetchone()
    before = int(row[0]) if row else 0
    known = known_version()
    if before > known:
        raise SchemaTooNew(schema, before, known)
    digest = functions_digest(schema)
    cur.execute(sql.SQL("select functions, functions_by from {}.migration where version = %s").format(name), (known,))
    row = cur.fetchone()
    functions, by = row or (None, None)
    kept = by if functions not in (None, digest) and older(VERSION, by) else None
    install = functions != digest and kept is None  # so it is after any migration
    if install:
        _run_block(cur, schema, carried_rights.note() + expected_release.NOTE)
    applied = []
    for script, text in statements.scripts("schema/migrations"):
        version = version_of(script)
        if version <= before:
            continue
        cur.execute(statements.render(late_indexes.in_transaction(text), schema).encode())
        cur.execute(sql.SQL("insert into {}.migration (version, name) values (%s, %s)").format(name), (version, script))
        applied.append(script)
    if install:
        for text in (*installing.files(), carried_rights.carry()):
            _run_block(cur, schema, text)
        cur.execute(
            sql.SQL("update {}.migration set functions = %s, functions_by = %s where version = %s").format(name),
            (digest, VERSION, known),
        )
    cur.execute(sql.SQL("select {}.make_partitions(%s)").format(name), (PARTITIONS_AHEAD,))
    granted = roles.apply(cur, schema, role_prefix, renewed=install, functions_of=kept)
    own_tables.keep_in_sight(cur, schema, before)
    cur.execute(citus.two_phase(schema, TABLES).encode())
    named, earlier_ids = None, 0
    if database_name is not None and naming.identity(conn, schema).name != database_name:
        cur.execute(f"do $name$ begin {naming.naming(schema, database_name)} end $name$".encode())
        named, earlier_ids = database_name, naming.identity(conn, schema).earlier_ids
    return MigrationReport(schema, before, known, tuple(applied), install, kept, granted, named, earlier_ids)


def _run_block(cur: psycopg.Cursor[tuple[Any, ...]], schema: str, text: str) -> None:
    cur.execute(statements.render(f"do $block$ begin {text} end $block$", schema).encode())


def functions_match(found: Installed, schema: str) -> bool:
    """Whether the functions in the database have exactly the text of this code's functions."""
    return found.functions == functions_digest(schema)


def check_version(found: Installed, schema: str) -> None:
    """Raise SchemaMissing or SchemaTooNew if this code cannot work with the schema that was *found*.

    It can work with the functions of a newer release. Functions of an older release may lack something that this code
    calls. If both are builds of one release, nothing tells which one is older, so the functions are accepted.
    """
    known = known_version()
    if found.version is None or found.version < known:
        raise SchemaMissing(schema)
    if found.version > known:
        raise SchemaTooNew(schema, found.version, known)
    if found.functions != functions_digest(schema) and older(found.functions_by, VERSION):
        raise SchemaMissing(schema)
