"""The parent's news of a cancellation may reach an extra worker before the reply that gives it the job."""

import asyncio

from supervisor import cancel_jobs, handler
from supervisor.core.db.queries import worker as worker_sql
from supervisor.service.wire.hand_over_messages import HandlerCall, TakeOver
from supervisor.service.worker.isolation.taken_calls import TakenCalls
from tests.support import inside
from tests.support.jobs import enqueue
from tests.support.queue import Holder
from tests.support.waiting import wait_until_async


@handler("early.endless")
async def endless() -> None:
    await asyncio.Event().wait()


async def test_a_job_that_is_cancelled_while_it_is_taken_over_is_stopped(db, monkeypatch):
    [job_id], origin, take_over = enqueue(db, endless.kind), Holder(db), worker_sql.take_over
    db.execute("update supervisor.job set lease = %s, claims = 1, attempts = 1", [origin.session])
    async with inside.worker(db.conninfo) as worker:

        async def take_over_and_cancel(*arguments, **options):
            reply = await take_over(*arguments, **options)
            cancel_jobs(db.connect(), job_id)
            worker.claim_loop.cancel(job_id, 1)
            return reply

        monkeypatch.setattr(worker_sql, "take_over", take_over_and_cancel)
        worker.claim_loop.taken_calls = TakenCalls(lambda _: None, lambda: None)

        worker.claim_loop.take_over(TakeOver(HandlerCall(((job_id, 1),), ("default",), False), origin.session))

        await wait_until_async(lambda: db.statuses() == {"cancelled": 1})
