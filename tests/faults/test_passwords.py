"""Passwords are rotated and tokens expire while the service runs."""

import asyncio
import time
from pathlib import Path

import pytest
from psycopg.conninfo import make_conninfo
from psycopg_pool import PoolTimeout

from supervisor.core.client.enqueueing import enqueue
from supervisor.core.db.connections.handler_pools import HandlerPools
from supervisor.core.db.connections.pool_limits import PoolExhausted
from tests.support.database import Database
from tests.support.fault_handlers import MODULES
from tests.support.servers import PASSWORD, ROLE
from tests.support.service import Service
from tests.support.waiting import wait_until, wait_until_async


@pytest.mark.timeout(120)
def test_a_rotated_password_needs_no_restart(db: Database, tmp_path: Path) -> None:
    """The file of the address is read for each connection. Until it holds the new password, readiness says why."""
    secret = tmp_path / "address"
    secret.write_text(db.conninfo)
    one = Service(
        db, handlers=MODULES, processes=1, health_port="auto", run_dir=tmp_path / "run",
        env={"SUPERVISOR_DATABASE_URL_FILE": str(secret)},
    )  # fmt: skip
    del one.env["SUPERVISOR_DATABASE_URL"]
    conn, restored = db.connect(), PASSWORD.replace("'", "''")

    def refused():
        # Each time: a session that was just logging in is not listed yet, and would keep the service ready.
        db.terminate_sessions("pg-supervisor%")
        return "refuses the password" in one.get("/readyz")[1]

    with one:
        one.wait_ready()
        assert db.value("select 1") == 1  # this connection stays
        db.server.execute(f"alter role {ROLE} password 'the-next-one'")
        try:
            wait_until(refused, 20, "readiness says why")
            secret.write_text(make_conninfo(db.conninfo, password="the-next-one"))
            wait_until(lambda: one.get("/readyz")[0] == 200, 20, "ready again")
            job = enqueue(conn, "t.noop").id
            db.wait_for("select count(*) from supervisor.history where id = %s", 1, 20, [job])
            assert "the-next-one" not in str(one.log)
            assert one.stop() == 0
        finally:
            db.server.execute(f"alter role {ROLE} password '{restored}'")


@pytest.fixture
def rotate(db):
    """A function that changes the role's password, or restores it. Open sessions stay valid."""

    def change(password=PASSWORD):
        db.server.execute("alter role {} password '{}'".format(ROLE, password.replace("'", "''")))

    yield change
    change()


@pytest.mark.timeout(180)
def test_a_supervisor_whose_pools_cannot_log_in_is_not_ready_and_loses_no_job(db, tmp_path, rotate):
    db.execute("create table ledger (job_id bigint); grant all on ledger to public")
    secret = tmp_path / "address"
    secret.write_text(db.conninfo)
    supervisor = Service(
        db, handlers="tests.faults.rotation_handlers", processes=1, health_port="auto", run_dir=tmp_path / "run",
        env={"SUPERVISOR_DATABASE_URL_FILE": str(secret)},
    )  # fmt: skip
    del supervisor.env["SUPERVISOR_DATABASE_URL"]
    with supervisor:
        supervisor.wait_ready()
        rotate("the-next-one")
        db.execute(
            "select supervisor.enqueue(k) from generate_series(1, 4), unnest('{book.async,book.sync}'::text[]) k"
        )
        supervisor.wait_event("pool.unavailable", 60)
        wait_until(lambda: "refuses the password" in supervisor.get("/readyz")[1], 60, "readiness says why")
        db.execute("select supervisor.enqueue('offline') from generate_series(1, 100)")
        db.wait_for("select count(*) from supervisor.history", 100, 60)
        secret.write_text(make_conninfo(db.conninfo, password="the-next-one"))
        db.wait_for("select count(*) from supervisor.history where attempts = 1", 108, 60)
        wait_until(lambda: supervisor.get("/readyz")[0] == 200, 60, "ready again")
    assert db.rows("select count(*), count(distinct job_id) from ledger") == [(8, 8)]


@pytest.mark.parametrize("in_thread", [False, True])
async def test_a_pool_that_cannot_log_in_says_why_and_recovers_without_a_waiter(db, rotate, in_thread):
    pools = HandlerPools(db.conninfo, name="t", size=2, timeout_s=0.1, connect_timeout_s=30)

    async def borrow():
        if in_thread:
            await asyncio.to_thread(pools.sync_connection(time.monotonic() + 60, lambda _: None).__enter__)
        else:
            await pools.connection().__aenter__()

    rotate("the-next-one")
    try:
        with pytest.raises(PoolTimeout):
            await borrow()
        await wait_until_async(lambda: pools.fault == "28P01", 60)
        with pytest.raises(PoolExhausted, match="authentication failed"):  # the class that uses no attempt
            await borrow()
        rotate()
        await wait_until_async(lambda: not pools.fault, 60)
    finally:
        await pools.close()


@pytest.mark.slow
def test_readiness_names_the_error_with_which_the_database_rejects_claims(db, service):
    db.execute(
        "create function full_disk() returns trigger language plpgsql as $$ begin raise disk_full; end $$;"
        "create trigger full_disk before update on supervisor.job for each row execute function full_disk()"
    )
    supervisor = service(processes=1, health_port="auto")
    enqueue(db.connect(), "t.noop")
    wait_until(lambda: "disk is full" in supervisor.get("/readyz")[1], 60, "readiness says why")
    assert "blocking locks" not in supervisor.get("/readyz")[1]
    db.execute("drop function full_disk cascade")


@pytest.mark.timeout(180)
def test_an_isolated_job_waits_for_the_password_and_the_log_says_why(db, tmp_path, rotate):
    secret = tmp_path / "address"
    secret.write_text(db.conninfo)
    supervisor = Service(
        db, handlers="tests.faults.rotation_handlers", processes=1, health_port="auto", run_dir=tmp_path / "run",
        env={"SUPERVISOR_DATABASE_URL_FILE": str(secret)},
    )  # fmt: skip
    del supervisor.env["SUPERVISOR_DATABASE_URL"]
    with supervisor:
        supervisor.wait_ready()
        db.execute("select")  # this connection stays
        rotate("the-next-one")
        db.execute("select supervisor.enqueue('isolated') from generate_series(1, 3)")
        reason = supervisor.wait_event("extra_workers.unavailable", 60)["reason"]
        assert "refuses the password" in reason
        assert "last job" not in reason
        rotate()
        db.wait_for("select count(*) from supervisor.history where attempts = 1", 3, 90)
