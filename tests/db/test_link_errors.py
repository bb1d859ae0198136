"""What a link raises if the server refuses a statement."""

import asyncio

import psycopg
import pytest

from supervisor.core.db.connections.link import Link


def test_a_refusal_is_not_its_own_cause(db):
    async def refused():
        link = Link(db.conninfo, name="test", statement_timeout_s=10, connect_timeout_s=10)
        try:
            await link.call(lambda conn: conn.execute("select 1 / 0"))
        finally:
            await link.close()

    with pytest.raises(psycopg.errors.DivisionByZero) as raised:
        asyncio.run(refused())
    assert raised.value.__cause__ is None
