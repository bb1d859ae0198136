"""Shows whether any table has changed."""

from tests.support.database import Database


def checksums(db: Database) -> dict[str, str]:
    """A digest of all rows of each table."""
    tables = db.rows(
        "select format('%I.%I', schemaname, tablename) from pg_tables"
        " where schemaname not in ('pg_catalog', 'information_schema')"
    )
    return {
        name: db.value(f"select md5(coalesce(string_agg(t::text, '|' order by t::text), '')) from {name} t")
        for (name,) in tables
    }
