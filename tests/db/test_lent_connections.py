"""A connection that a handler borrows has nothing that an earlier handler has set."""

import math

import psycopg
from psycopg.rows import dict_row

from supervisor.db.connections.handler_pools import HandlerPools
from tests.support.database import Database

STATE = """
select pg_backend_pid(), current_user, current_setting('search_path'), current_setting('timezone'),
       current_setting('lock_timeout'), coalesce(current_setting('shop.tenant', true), '')
"""
CHANGES = ("search_path to tenant", "timezone to 'Asia/Tokyo'", "lock_timeout to 7000", "shop.tenant to 'a'")


async def test_settings_and_the_role_end_with_the_loan(db: Database) -> None:
    db.execute(f"alter database {db.name} set lock_timeout = '3s'")
    change = "".join(f"set {one};" for one in (*CHANGES, "role pg_database_owner")).encode()
    pools = HandlerPools(db.conninfo, name="t", size=1, timeout_s=30, connect_timeout_s=30)
    seen = []
    try:
        for _ in range(2):
            async with pools.connection() as lent:
                seen.append(await (await lent.execute(STATE)).fetchone())
                await lent.execute(change)
            with pools.sync_connection(math.inf, lambda _: None) as sync:
                seen.append(sync.execute(STATE).fetchone())
                sync.execute(change)
    finally:
        await pools.close()
    assert seen[2:] == seen[:2]
    assert [row[4] for row in seen] == ["0"] * 4


async def test_so_do_the_form_of_rows_and_the_class_of_cursors(db: Database) -> None:
    pools = HandlerPools(db.conninfo, name="t", size=1, timeout_s=30, connect_timeout_s=30)
    seen = []
    try:
        for _ in range(2):
            async with pools.connection() as lent:
                seen.append(await (await lent.execute("select %s as total", [42])).fetchone())
                lent.row_factory, lent.cursor_factory = dict_row, psycopg.AsyncRawCursor
            with pools.sync_connection(math.inf, lambda _: None) as sync:
                seen.append(sync.execute("select %s as total", [42]).fetchone())
                sync.row_factory, sync.cursor_factory = dict_row, psycopg.RawCursor
    finally:
        await pools.close()
    assert seen == [(42,)] * 4
