"""Runs a job's transaction on a pooled connection, and finds what a pooler's sessions have kept."""

from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager

import psycopg

from supervisor.core.db.connections.handler_pools import HandlerPools
from supervisor.core.db.queries.last_statement import LastStatement
from supervisor.core.db.queries.run_ends import ack_statement
from supervisor.core.model.claims import Ack
from tests.support.database import Database
from tests.support.queue import Held, Holder, enqueue

POOL = 6
# PgBouncer itself keeps the five settings for each client. The other two end with a transaction.
LEFT = """
select 'set ' || name from pg_settings where source = 'session'
   and name not in ('application_name', 'client_encoding', 'DateStyle', 'standard_conforming_strings', 'TimeZone')
   and name not in ('transaction_isolation', 'transaction_read_only')
union all select 'lock ' || objid from pg_locks where locktype = 'advisory' and pid = pg_backend_pid()
union all select 'listen ' || pg_listening_channels()
union all select 'prepare ' || statement from pg_prepared_statements
union all select 'cursor ' || name from pg_cursors where is_holdable
union all select 'table ' || relname from pg_class where relnamespace = pg_my_temp_schema()
"""


@asynccontextmanager
async def of_one(db: Database) -> AsyncIterator[HandlerPools]:
    made = HandlerPools(db.conninfo, name="t", size=1, timeout_s=30, connect_timeout_s=30)
    try:
        yield made
    finally:
        await made.close()


def ending(holder: Holder, job: Held, result: str | None = None) -> LastStatement:
    return ack_statement(holder.session, [(Ack(job.id, job.token, 0.001, job.tid), result, 60.0)], 2)


def claimed(db: Database, count: int) -> tuple[Holder, list[Held]]:
    db.execute("create table written (job bigint unique deferrable initially deferred)")
    holder = Holder(db)
    enqueue(holder.conn, count)
    return holder, holder.claim(count).jobs


def left_behind(pooled):
    """What the sessions of the pool have. Each open transaction takes another one."""
    with ExitStack() as stack:
        conns = [stack.enter_context(psycopg.connect(pooled, prepare_threshold=None)) for _ in range(POOL)]
        return [what for conn in conns for (what,) in conn.execute(LEFT)]
