"""Times that the manual promises for the default settings, and that no test of a feature measures."""

import time

import psycopg
import pytest

from supervisor import result_of, send, stream_of
from tests.support.jobs import enqueue, wait_done
from tests.support.pgbouncer import PgBouncer
from tests.support.sizes import within

pytestmark = pytest.mark.slow
A_SECOND_S = within(1.2, busy_s=20)  # includes the queries that follow the pause


def test_a_supervisor_without_running_jobs_stops_in_under_a_second(db, service):
    one = service()
    enqueue(db, "t.effect")
    wait_done(db, 1)
    assert one.stop(deadline_s=within(1, busy_s=20)) == 0


def test_the_lines_of_a_running_job_appear_after_about_a_second(db, service, tmp_path):
    service(handlers="tests.support.telling_handlers")
    enqueue(db, "l.long", {"rows": 3, "until": str(tmp_path / "end")})
    db.wait_for("select status from supervisor.jobs", "running")
    db.wait_for("select max(logged) from supervisor.run_log", 3, within(1.5, busy_s=20))


def test_a_job_without_a_notification_is_found_within_six_seconds(db, service):
    service()
    db.wait_for("select count(*) > 0 from supervisor.waiting", True)
    db.execute("alter table supervisor.job disable trigger user")
    enqueue(db, "t.effect")
    wait_done(db, 1, within(6.2, busy_s=30))


def test_through_a_pooler_a_result_is_at_most_a_second_late(db, server, service):
    service(handlers="tests.support.result_handlers")
    with PgBouncer(server) as pooler, psycopg.connect(pooler.conninfo(db.name), autocommit=True) as conn:
        [job] = enqueue(db, "r.sleep", {"seconds": 3})
        assert result_of(conn, job, timeout=60) == "slept"
        assert db.value("select clock_timestamp() - max(at) from effects").total_seconds() < A_SECOND_S


def test_through_a_pooler_a_chunk_after_a_pause_is_at_most_a_second_late(db, server, service):
    service(handlers="tests.workflows.talking_handlers")
    with PgBouncer(server) as pooler, psycopg.connect(pooler.conninfo(db.name), autocommit=True) as conn:
        [job] = enqueue(db, "talk.clock")
        send(db.connect(), job, "pauses", [3])
        written_at = next(stream_of(conn, job, timeout=60)).value
        assert time.time() - written_at < A_SECOND_S
