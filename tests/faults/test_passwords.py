"""Passwords are rotated and tokens expire while the service runs."""

from pathlib import Path

import pytest
from psycopg.conninfo import make_conninfo

from supervisor.client.enqueueing import enqueue
from tests.support.database import Database
from tests.support.fault_handlers import MODULES
from tests.support.servers import PASSWORD, ROLE
from tests.support.service import Service
from tests.support.waiting import wait_until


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
