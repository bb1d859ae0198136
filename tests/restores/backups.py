"""A backup has the rows of one snapshot and the sequences, as a dump has. The tables themselves stay in place."""

from typing import NamedTuple

import psycopg

_RELATIONS = "select oid::regclass::text from pg_class where relnamespace = 'supervisor'::regnamespace and relkind = %s"


class Backup(NamedTuple):
    rows: dict[str, bytes]
    sequences: list[tuple[str, int, bool]]


class Backups:
    """*conn* is a superuser's, who may turn triggers off."""

    def __init__(self, conn: psycopg.Connection) -> None:
        self._conn = conn
        self._tables, sequences = ([name for [name] in conn.execute(_RELATIONS, [kind])] for kind in "rS")
        self._filled = " union all ".join(f"(select '{name}' from {name} limit 1)" for name in self._tables)
        self._values = " union all ".join(f"select '{name}', last_value, is_called from {name}" for name in sequences)
        conn.execute("set session_replication_role = replica")
        conn.isolation_level = psycopg.IsolationLevel.REPEATABLE_READ

    def take(self) -> Backup:
        rows = {}
        with self._conn.transaction(), self._conn.cursor() as cur:
            for [table] in cur.execute(self._filled).fetchall():
                with cur.copy(f"copy {table} to stdout") as copy:
                    rows[table] = b"".join(copy)
            return Backup(rows, cur.execute(self._values).fetchall())

    def restore(self, backup: Backup) -> None:
        with self._conn.transaction(), self._conn.cursor() as cur:
            cur.execute("; ".join(f"delete from {table}" for [table] in cur.execute(self._filled).fetchall()))
            for table, rows in backup.rows.items():
                with cur.copy(f"copy {table} from stdin") as copy:
                    copy.write(rows)
            cur.executemany("select setval(%s, %s, %s)", backup.sequences)

    def vacuum(self) -> None:
        self._conn.execute("vacuum " + ", ".join(self._tables))
