"""The databases that the fixtures for pytest make and drop."""

from concurrent.futures import ThreadPoolExecutor

import psycopg

from supervisor.core.db.schema.test_databases import Scratch
from tests.support.waiting import wait_until


def test_a_process_that_the_role_may_not_end_does_not_fail_the_drop(server):
    """A superuser's session stands for autovacuum, which leaves when a drop waits for it."""
    scratch = Scratch(server.conninfo(), "supervisor")
    own = psycopg.connect(scratch.template(), autocommit=True)
    name, left = own.info.dbname, f"select from pg_stat_activity where pid = {own.info.backend_pid}"
    with ThreadPoolExecutor() as pool, psycopg.connect(server.superuser_conninfo(name), autocommit=True) as other:
        closing = pool.submit(scratch.close)
        wait_until(lambda: closing.done() or not other.execute(left).rowcount, 30, "the drop has begun")
    own.close()
    closing.result()
    assert not server.execute(f"select 1 from pg_database where datname = '{name}'")
