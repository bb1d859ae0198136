"""The pool of synchronous handlers does not lend a connection that it knows to be broken."""

import time

from supervisor.core.db.connections.lent_connection import LentConnection
from supervisor.core.db.connections.thread_pool import ThreadPool


async def test_a_connection_whose_rollback_cannot_be_sent_is_replaced(db):
    pool = ThreadPool(lambda: LentConnection.connect(db.conninfo), 1)
    broken = pool.take(time.monotonic() + 30)
    broken.pgconn.exec_(b"begin")
    broken.begun_ahead = True
    db.execute("select pg_terminate_backend(%s, 30000)", [broken.info.backend_pid])
    broken.pgconn.exec_(b"select 1")  # libpq notices the loss

    pool.give_back(broken)

    with pool.take(time.monotonic() + 30) as replacement:
        assert replacement is not broken
        assert replacement.pgconn.exec_(b"select 1").get_value(0, 0) == b"1"
