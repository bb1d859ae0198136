"""`drain(ahead=...)` with a job whose branches wait for different things."""

import pytest

from supervisor import Job, handler
from supervisor.core.db.queries import testing as testing_sql
from supervisor.testing import drain
from tests.workflows.stage import DAY, stage  # noqa: F401

# ruff: noqa: F811 - the fixtures


@handler("ahead.beside")
async def fails_beside_a_wait(job: Job, within: float | None) -> None:
    async def fail_once() -> None:
        await job.sleep("first", 60)
        if job.attempt == 1:
            raise ConnectionError

    await job.wait_all([job.spawn("approval", job.wait_for, "approval", within), job.spawn("fail", fail_once)])


@pytest.mark.parametrize("within", [None, 86_400])
def test_a_retry_is_brought_forward_although_another_branch_waits(db, within):
    conn = db.connect()
    fails_beside_a_wait.enqueue(conn, within=within)
    assert [ran.event for ran in drain(conn, ahead=60)] == ["waiting", "failed"]
    assert [(ran.event, ran.attempt) for ran in drain(conn, ahead=3600)] == [("waiting", 2)]
    assert drain(conn, ahead=3600) == []


def test_time_that_passes_in_a_test_does_not_put_off_a_wait_that_is_just_over(stage):
    async def order(job: Job):
        await job.wait_all([job.spawn("short", job.sleep, "short", 60), job.spawn("long", job.sleep, "long", 9 * DAY)])

    conn = stage.start(order).conn
    conn.execute("update supervisor.step set until = now() where name = 'short'")
    conn.execute(testing_sql._LATER.format(schema="supervisor"), [60, None, None])
    assert conn.execute("select run_at <= clock_timestamp() from supervisor.job").fetchone() == (True,)
