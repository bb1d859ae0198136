"""An arq worker that forwards its jobs to pg-supervisor: `arq arq_hand_over.WorkerSettings`."""

import asyncio

from arq.worker import func

from hand_over import hand_over


async def welcome(ctx, *args, **kwargs):
    await asyncio.to_thread(hand_over, ctx["job_id"], *args, **kwargs)


class WorkerSettings:
    functions = [func(welcome, name="shop.welcome", max_tries=1000)]
