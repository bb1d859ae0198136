"""Results of short jobs are stored several at a time, and those that others wait for at once."""

import asyncio

from supervisor import handler
from supervisor.client.enqueueing import NewJob, enqueue_many
from tests.support.database import Database
from tests.support.inside import worker
from tests.support.waiting import wait_until_async

JOBS = 60


@handler("c.short")
async def short() -> None:
    await asyncio.sleep(0.001)


async def stored_in(db: Database):
    """How many transactions stored the ends of the jobs; *concurrency* is 1, so they end one after the other."""
    enqueue_many(db.connect(), [NewJob("c.short")] * JOBS)
    async with worker(db.conninfo, concurrency=1, prefetch=100):
        await wait_until_async(lambda: db.statuses() == {"done": JOBS})
    return int(db.value("select count(distinct finished_at)::int from supervisor.history"))


async def test_short_jobs_share_a_round_trip(db: Database):
    assert await stored_in(db) <= JOBS // 2


async def test_a_permit_of_a_limited_queue_is_given_back_at_once(db: Database):
    db.execute("select supervisor.set_queue('default', max_running => 1)")
    db.execute("select supervisor.count_queue('default', limited_at, '{}', '{}') from supervisor.queue")
    assert await stored_in(db) == JOBS
