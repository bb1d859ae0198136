"""Finds the tables that a publication makes refuse writes."""

import psycopg

from tests.support.database import Database

TABLES = """
select c.oid::regclass::text, array_agg(quote_ident(a.attname) order by a.attnum)
  from pg_class c join pg_attribute a on a.attrelid = c.oid and a.attnum > 0
       and not a.attisdropped and a.attgenerated = ''
 where c.relnamespace = 'supervisor'::regnamespace and c.relkind in ('r', 'p')
 group by c.oid order by 1
"""


def refusing(db: Database) -> dict[str, str]:
    """Tables that refuse a write, with the server's reason. The server checks this even without rows."""
    found = {}
    for table, columns in db.rows(TABLES):
        names = ", ".join(columns)
        for change in (
            f"insert into {table} ({names}) overriding system value select {names} from {table} where false",
            f"update {table} set {columns[-1]} = {columns[-1]} where false",
            f"delete from {table} where false",
        ):
            try:
                db.execute(change)
            except psycopg.DatabaseError as error:
                found[table] = str(error)
    return found
