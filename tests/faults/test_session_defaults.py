"""A role and a database may default to anything: the service sets what it needs, and reads what others write."""

import json
import sys
import time
from collections.abc import Callable
from datetime import UTC, datetime

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from supervisor import enqueue, queues, result_of, schedules
from tests.support import warm
from tests.support.database import Database
from tests.support.pgbouncer import PgBouncer
from tests.support.service import ROOT, Service

Start = Callable[..., Service]
FORMS = {
    "datestyle": "'German, DMY'",
    "intervalstyle": "'sql_standard'",
    "timezone": "'Asia/Kathmandu'",
    "extra_float_digits": "-10",
    "bytea_output": "'escape'",
    "standard_conforming_strings": "off",
    "array_nulls": "off",
}
LIMITS = {
    "idle_session_timeout": "'1s'",
    "statement_timeout": "'500ms'",
    "lock_timeout": "'1ms'",
    "idle_in_transaction_session_timeout": "'1ms'",
    "default_transaction_isolation": "'serializable'",
}
ENTRIES = {"tick": [{"cron": "* * * * * *", "missed": 10}]}


def default_to(db: Database, values: dict[str, str]) -> None:
    for name, value in values.items():
        if name != "standard_conforming_strings" or int(db.server.version) < 19:  # later, it is always on
            db.server.execute(f"alter database {db.name} set {name} = {value}")


@pytest.mark.pg("15", "18")
def test_the_service_needs_no_default_of_its_role(db: Database, service: Start) -> None:
    """For example, idle_session_timeout must not end LISTEN, and schedules must fire under any DateStyle."""
    limits = {**LIMITS, "transaction_timeout": "'1s'"} if int(db.server.version) >= 17 else LIMITS
    direct = make_conninfo(db.conninfo, options="-cstatement_timeout=0 -clock_timeout=0 -cidle_session_timeout=0")
    db.grant_roles(db.schema)  # this may take longer than the limits allow
    default_to(db, {**FORMS, **limits})
    one = service(
        handlers="tests.support.handlers,tests.support.cron_handlers", processes=1, poll_every_s=60,
        env={"CRON_ENTRIES": json.dumps(ENTRIES), "EFFECTS_DATABASE_URL": direct},
    )  # fmt: skip
    with psycopg.connect(direct, autocommit=True) as conn:
        ids = [enqueue(conn, "t.effect").id for _ in range(5)]
        until = time.monotonic() + 30
        done = "select count(*) from supervisor.history where id = any (%s)"
        ticks = "select fired from supervisor.schedule"
        while (found := (conn.execute(done, [ids]).fetchone(), conn.execute(ticks).fetchone())) and (
            found[0] != (5,) or found[1] is None or found[1][0] < 4
        ):
            assert time.monotonic() < until, found
            time.sleep(0.1)
    assert one.events("listener.lost") == []
    assert [event for event in one.log if event.get("level") in ("error", "critical")] == []
    for command in (["status"], ["jobs", "list"], ["queues", "list"], ["schedules", "list"]):
        ran = warm.run([sys.executable, "-m", "supervisor", *command], cwd=ROOT, env=one.env, text=True)
        assert ran.returncode == 0, ran.stderr
    assert one.stop() == 0


def test_values_are_read_whatever_the_output_style_of_the_callers_session(db: Database) -> None:
    """The caller's settings stay unchanged. The answers have a form that does not depend on them."""
    default_to(db, FORMS)
    with db.connect() as conn:
        assert conn.execute("show datestyle").fetchone() == ("German, DMY",)
        job = enqueue(conn, "t.noop", {"path": "C:\\new"})
        assert queues.pause_queue(conn, "default")
        [found] = queues.queue_settings(conn)
        assert found.paused_at is not None
        assert abs((datetime.now(UTC) - found.paused_at).total_seconds()) < 60
        assert schedules.schedules(conn) == []
        assert conn.execute("select supervisor.cron_problem('*/5 * * * *')").fetchone() == (None,)
        conn.execute("update supervisor.job set run_at = clock_timestamp() where id = %s", [job.id])
        with pytest.raises(TimeoutError):
            result_of(conn, job.id, timeout=0.1)


def test_behind_a_pooler_dates_are_read_too(db: Database, service: Start) -> None:
    default_to(db, {"datestyle": "'SQL, DMY'"})
    with PgBouncer(db.server) as pooler:
        one = service(
            handlers="tests.support.handlers,tests.support.cron_handlers", processes=1,
            env={"CRON_ENTRIES": json.dumps(ENTRIES), "SUPERVISOR_DATABASE_URL": pooler.conninfo(db.name)},
        )  # fmt: skip
        db.wait_for("select fired >= 2 from supervisor.schedule", True, 20)
        assert one.events("cron.failed") == []
        assert one.stop() == 0
