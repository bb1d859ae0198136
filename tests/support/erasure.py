"""Finds the tables that still contain a person's data."""

from supervisor.core.db.schema.rights import TABLES
from tests.support.database import Database
from tests.support.queue import pruning

MARK = "ann@example.org"


def marked(db: Database) -> set[str]:
    """The tables in which MARK occurs."""
    found = "select exists (select from supervisor.{} x where strpos(x::text, %s) > 0)"
    return {table for table in TABLES if table != "jobs" and db.value(found.format(table), [MARK])}


def rows_with(db: Database, text: str) -> list[tuple[str, str]]:
    """The table and the content of each row of the schema in which *text* occurs."""
    tables = db.rows("select relname from pg_class where relnamespace = 'supervisor'::regnamespace and relkind = 'r'")
    found = "select x::text from supervisor.{} x where strpos(x::text, %s) > 0"
    return sorted((table, row) for (table,) in tables for (row,) in db.rows(found.format(table), [text]))


def let_days_pass(db: Database, days: int) -> None:
    """Move all stored times back, and apply the default retention."""
    columns = db.rows(
        "select table_name, string_agg(format('%%1$I = %%1$I - %%2$L::interval', column_name, %s::text), ', ')"
        "  from information_schema.columns where table_schema = 'supervisor' and table_name = any (%s)"
        "   and data_type = 'timestamp with time zone' group by 1",
        [f"{days} days", [table for table in TABLES if table not in ("jobs", "history_default")]],
    )
    for table, assignments in columns:
        db.execute(f"update supervisor.{table} set {assignments}")
    while db.value(pruning(done_days=7, dead_days=30, limit=1000)):
        pass
