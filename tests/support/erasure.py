"""Finds the tables that still contain a person's data."""

from supervisor.core.db.schema.rights import TABLES
from tests.support.database import Database

MARK = "ann@example.org"


def marked(db: Database) -> set[str]:
    """The tables in which MARK occurs."""
    found = "select exists (select from supervisor.{} x where strpos(x::text, %s) > 0)"
    return {table for table in TABLES if table != "jobs" and db.value(found.format(table), [MARK])}
