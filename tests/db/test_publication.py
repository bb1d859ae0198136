"""Every table lives under a publication for all tables, as change data capture and logical replicas make it.

The server then refuses to update or delete from a table whose rows a subscriber could not identify.
"""

import psycopg
import pytest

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


@pytest.mark.pg("15", "16", "18")
def test_every_table_can_be_written_under_a_publication_for_all_tables(db: Database) -> None:
    """Partitions too, those made at the migration and those made later. A new table without an identity fails here."""
    db.server.execute("create publication everything for all tables", db.name)
    db.execute("drop table supervisor.history_" + db.value("select to_char(now() at time zone 'UTC', 'YYYYMMDD')"))
    assert db.value("select supervisor.make_partitions(20)") > 0
    assert db.value("select supervisor.tidy_outbox('1 day', '1 day', '1 day', 10, true)") == 0
    tables = [row[0] for row in db.rows(TABLES)]
    assert {"supervisor.job", "supervisor.history_default", "supervisor.outbox_sent_default"} < set(tables)
    assert sum(table.startswith("supervisor.outbox_sent_2") for table in tables) == 3
    assert refusing(db) == {}
    db.execute("create table supervisor.nameless (n integer)")
    assert list(refusing(db)) == ["supervisor.nameless"]
