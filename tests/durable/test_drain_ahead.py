"""`drain(ahead=...)` with a job whose branches wait for different things."""

import asyncio

import pytest

from supervisor import Job, handler
from supervisor.testing import drain


@handler("ahead.beside")
async def fails_beside_a_wait(job: Job, within: float | None) -> None:
    async def fail_once() -> None:
        await job.sleep("first", 60)
        if job.attempt == 1:
            raise ConnectionError

    await asyncio.gather(job.wait_for("approval", within), fail_once())


@pytest.mark.parametrize("within", [None, 86_400])
def test_a_retry_is_brought_forward_although_another_branch_waits(db, within):
    conn = db.connect()
    fails_beside_a_wait.enqueue(conn, within=within)
    assert [ran.event for ran in drain(conn, ahead=60)] == ["waiting", "failed"]
    assert [(ran.event, ran.attempt) for ran in drain(conn, ahead=3600)] == [("waiting", 2)]
    assert drain(conn, ahead=3600) == []
