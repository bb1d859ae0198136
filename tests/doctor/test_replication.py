"""Publications, and a server that is not ready for Debezium. Faults of a connector: tests/outbox/test_debezium.py."""

import pytest

from supervisor.outbox.queries.debezium import publication_statement
from supervisor.tools.doctor import Level
from tests.doctor.conftest import Patient
from tests.support.database import Database
from tests.support.publications import refusing


@pytest.mark.pg("15", "18")
def test_tables_that_a_publication_blocks_are_named_and_cured(db: Database, patient: Patient) -> None:
    db.execute("alter table supervisor.outbox replica identity nothing")
    db.execute("alter table supervisor.history_default replica identity default")
    db.server.execute("create publication inserts for all tables with (publish = 'insert')", db.name)
    db.server.execute("create publication everything for all tables with (publish_via_partition_root)", db.name)
    assert set(refusing(db)) == {"supervisor.outbox", "supervisor.history_default"}
    found = [finding for finding in patient.ask().findings if finding.check == "publications"]
    assert [finding.what.partition(",")[0] for finding in found] == [
        f"publication everything covers table {table}" for table in ("history_default", "outbox")
    ]
    patient.cure(*found)
    assert refusing(db) == {}


def test_a_stored_id_ahead_of_the_sequence_is_a_problem_only_within_the_range_of_the_database(db, patient):
    db.execute("insert into supervisor.job (id, kind) values (500, 'k')")
    patient.is_cured_of("sequences", Level.PROBLEM, "job_id_seq")
    db.execute("insert into supervisor.job (id, kind) values (9000000000001, 'k')")
    patient.finds("sequences", Level.WARNING, "above this database's range")
    patient.sees_nothing("sequences", Level.PROBLEM)


def test_debezium_needs_a_logical_log(db: Database, patient: Patient) -> None:
    db.execute(publication_statement(db.schema, "cdc"))
    patient.finds("debezium", Level.WARNING, "wal_level is replica")


def test_no_remedy_overrides_a_database_that_was_made_read_only(db: Database, patient: Patient) -> None:
    db.server.execute(f"alter database {db.name} set default_transaction_read_only = on")
    assert "alter" not in patient.finds("role", Level.PROBLEM, "read-only").remedy


def test_no_remedy_creates_a_partition_that_a_subscriber_lacks(db: Database, patient: Patient) -> None:
    db.execute("drop table supervisor.history_" + db.value("select to_char(now() at time zone 'UTC', 'YYYYMMDD')"))
    db.server.execute("create publication queue for tables in schema supervisor", db.name)
    patient.finds("ddl", Level.WARNING, "publication queue", "new partition")
    patient.sees_nothing("history", Level.WARNING)


def test_a_logical_log_is_advised_on_every_server_version(each_server, db, patient):
    db.execute(publication_statement(db.schema, "cdc"))
    remedy = patient.finds("debezium", Level.WARNING, "wal_level is replica").remedy
    assert "set wal_level = logical" in remedy
