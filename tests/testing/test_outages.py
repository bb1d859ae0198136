"""`drain(ahead=...)` skips the pauses of jobs that wait for a dependency, and runs each of them once per call."""

from datetime import timedelta
from typing import Any

import psycopg
import pytest

from supervisor import Job, Unavailable, handler, workflow
from supervisor.needs import close_need
from supervisor.testing import drain
from tests.db.shared import shares_db
from tests.support.database import Database

pytestmark = shares_db

DAY = timedelta(days=1)


@pytest.fixture
def conn(shop: Database) -> psycopg.Connection[Any]:
    return shop.connect(autocommit=False)


@pytest.mark.parametrize("jobs", [1, 6])
@pytest.mark.parametrize("outage", ["error", "detected", "retry_after", "closed", "step"])
def test_each_drain_runs_each_waiting_job_once(conn: psycopg.Connection[Any], outage: str, jobs: int) -> None:
    is_down = True

    def call_bank() -> None:
        if is_down:
            raise Unavailable("bank", retry_after=600) if outage == "retry_after" else ConnectionError()

    @workflow("o.order", needs="bank")
    def order(job: Job) -> None:
        job.step("charge", call_bank)

    charge = order if outage == "step" else handler("o.charge", needs="bank")(call_bank)
    if outage == "closed":
        close_need(conn, "bank")
    ids = [charge.enqueue(conn).id for _ in range(jobs)]

    for _ in range(5):
        assert sorted((ran.id, ran.status) for ran in drain(conn, ahead=DAY)) == [(id_, "queued") for id_ in ids]
        if outage == "detected":  # three failures count as an outage only after a second
            conn.execute("update supervisor.need_job set began_at = began_at - interval '2 seconds'")
    is_down = False

    assert sorted((ran.id, ran.status) for ran in drain(conn, ahead=DAY)) == [(id_, "done") for id_ in ids]


def test_a_pause_that_the_provider_asks_for_must_be_covered_by_one_call(conn: psycopg.Connection[Any]) -> None:
    @handler("o.limited", needs="bank")
    def limited() -> None:
        raise Unavailable("bank", retry_after=5400)

    limited.enqueue(conn)

    assert [len(drain(conn, ahead=ahead)) for ahead in (0, 3600, 3600, 5400)] == [1, 0, 0, 1]
