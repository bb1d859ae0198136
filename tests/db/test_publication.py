"""Every table lives under a publication for all tables, as change data capture and logical replicas make it.

The server then refuses to update or delete from a table whose rows a subscriber could not identify.
"""

import pytest

from tests.support.database import Database
from tests.support.publications import TABLES, refusing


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
