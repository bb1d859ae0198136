"""Makes docs/reference/schema.sql: the tables, columns and indexes of a newly migrated database.

The server's catalog supplies the definitions, and the table in supervisor/core/db/README.md says what a row is.
"""

import re
import tempfile
from pathlib import Path
from typing import Any, Final

import psycopg

from manual.pages import REFERENCE, ROOT
from supervisor.core.db.embedded.server import EmbeddedPostgres
from supervisor.core.db.schema.migrate import migrate

FILE: Final = REFERENCE / "schema.sql"
CORE: Final = ("job", "history", "dead_letter", "session", "look", "lane", "parent", "waiting")

_HEAD: Final = """\
-- The tables and indexes of pg-supervisor, for reading. `make docs` writes this file.
--
-- They are not a public interface: use the views and functions in sql.md. This file leaves out checks, storage
-- parameters, triggers and daily partitions. To create the schema, run `supervisor migrate`."""
_TABLES: Final = """
select c.relname, c.oid, c.relpersistence = 'u', pg_get_partkeydef(c.oid) from pg_class c
 where c.relnamespace = 'supervisor'::regnamespace and c.relkind in ('r', 'p') and not c.relispartition"""
_COLUMNS: Final = """
select quote_ident(a.attname),
       format_type(a.atttypid, a.atttypmod) || case when a.attnotnull then ' not null' else '' end
       || case when a.attidentity <> '' then
                    ' generated ' || case a.attidentity when 'a' then 'always' else 'by default' end || ' as identity'
               when a.attgenerated <> '' then ' generated always as (' || pg_get_expr(d.adbin, d.adrelid) || ') stored'
               else coalesce(' default ' || pg_get_expr(d.adbin, d.adrelid), '') end
  from pg_attribute a left join pg_attrdef d on d.adrelid = a.attrelid and d.adnum = a.attnum
 where a.attrelid = %s and a.attnum > 0 and not a.attisdropped order by a.attnum"""
_KEYS: Final = """
select pg_get_constraintdef(oid) from pg_constraint
 where conrelid = %s and contype in ('p', 'u', 'f', 'x') and conparentid = 0 order by contype <> 'p', conname"""
_INDEXES: Final = """
select pg_get_indexdef(i.indexrelid, 0, true) from pg_index i
 where i.indrelid = %s and not exists (select from pg_constraint k where k.conindid = i.indexrelid and k.contype <> 'f')
 order by i.indexrelid::regclass::text collate "C" """


def document(conn: psycopg.Connection[Any]) -> str:
    """The text of the file, from the schema `supervisor` that *conn* leads to."""
    conn.execute("set search_path = supervisor")
    meanings = _meanings()
    tables = {name: rest for name, *rest in conn.execute(_TABLES)}
    parts = [_HEAD]
    for title, names in (("The core", CORE), ("Features and maintenance", sorted(tables.keys() - set(CORE)))):
        parts.append(f"\n-- ---- {title}")
        parts += [f"-- A row is {meanings[name]}.\n{_table(conn, name, *tables[name])}" for name in names]
    return "\n\n".join(parts) + "\n"


def write() -> None:
    """Write the file, from a temporary server."""
    with tempfile.TemporaryDirectory() as temporary:
        Path(temporary).chmod(0o755)  # for root, the server runs as another user
        server = EmbeddedPostgres(quiet=True)
        url = server.start(Path(temporary, "data"))
        try:
            migrate(url)
            with psycopg.connect(url, autocommit=True) as conn:
                FILE.write_text(document(conn), encoding="utf-8")
        finally:
            server.stop()


def _meanings() -> dict[str, str]:
    """What a row is, by table."""
    section = (ROOT / "supervisor/core/db/README.md").read_text(encoding="utf-8").partition("\n## Tables\n")[2]
    rows = re.findall(r"(?m)^\| (`.*?) \| (.*?) \|", section.partition("\n## ")[0])
    return {name: meaning.removesuffix(".") for names, meaning in rows for name in re.findall(r"`(\w+)`", names)}


def _table(conn: psycopg.Connection[Any], name: str, oid: int, is_unlogged: bool, partition_key: str | None) -> str:
    columns = conn.execute(_COLUMNS, [oid]).fetchall()
    width = max(len(column) for column, _ in columns)
    lines = [f"{column:{width}} {_short(definition)}" for column, definition in columns]
    lines += [_short(key) for [key] in conn.execute(_KEYS, [oid])]
    partitions = f" partition by {_short(partition_key)}" if partition_key else ""
    body = ",\n".join(f"    {line}" for line in lines)
    indexes = [f"{_short(index)};" for [index] in conn.execute(_INDEXES, [oid])]
    return "\n".join([f"create {'unlogged ' * is_unlogged}table {name} (\n{body}\n){partitions};", *indexes])


def _short(definition: str) -> str:
    """*definition* in the style of the migrations."""
    definition = definition.replace("timestamp with time zone", "timestamptz").replace(" USING btree", "")
    return re.sub(r"""('[^']*'|"[^"]*")|\b[A-Z]{2,}\b""", lambda word: word[1] or word[0].lower(), definition)
