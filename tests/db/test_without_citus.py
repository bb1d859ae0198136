"""A database without Citus gets nothing of what Citus needs. The tests with Citus are in citus/."""

import pytest

from supervisor import node_connection, node_of
from supervisor.core.db.schema.script import script
from supervisor.errors import NodeUnknown
from tests.support.database import Database

TRACES = """
select (select count(*) from pg_namespace where nspname ~ 'citus'),
       (select count(*) from pg_trigger where tgname = 'two_phase'),
       current_setting('citus.enable_ddl_propagation', true)
"""


def test_a_migration_leaves_no_schema_trigger_or_setting(db: Database) -> None:
    with db.connect(autocommit=False) as conn:
        conn.execute(script("second").encode())
        assert conn.execute(TRACES).fetchall() == [(0, 0, None)]


def test_node_of_says_that_citus_is_missing_and_the_transaction_goes_on(db: Database) -> None:
    with db.connect(autocommit=False) as conn:
        with pytest.raises(NodeUnknown, match="does not have the extension citus"):
            node_of(conn, "effects", 7)
        assert conn.execute("select count(*) from effects").fetchall() == [(0,)]


async def test_node_connection_says_that_citus_is_missing(db: Database) -> None:
    with pytest.raises(NodeUnknown, match="extension citus"), node_connection(db.connect(), {}, "effects", 7):
        pytest.fail("the block ran")
    async with await db.aconnect() as conn:
        with pytest.raises(NodeUnknown, match="extension citus"):
            async with node_connection(conn, {}, "effects", 7):
                pytest.fail("the block ran")
