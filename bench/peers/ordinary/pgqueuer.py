"""pgqueuer on asyncpg and uvloop, in a process for each core. It runs at least two jobs at once."""

import json
import sys
from typing import Any

import asyncpg
import uvloop
from pgqueuer import PgQueuer
from pgqueuer.db import AsyncpgDriver
from pgqueuer.queries import Queries

from bench.peers.ordinary import jobs


async def _perform(job: Any) -> None:
    await jobs.perform_async(*json.loads(job.payload))


async def _work(slots: int) -> None:
    queuer = PgQueuer(AsyncpgDriver(await asyncpg.connect(jobs.BROKER)))
    queuer.entrypoint("perform")(_perform)
    await queuer.run(batch_size=max(1, slots // 4), max_concurrent_tasks=max(2, slots))


async def _produce() -> None:
    queries = Queries(AsyncpgDriver(await asyncpg.connect(jobs.BROKER)))
    await queries.install()
    for batch in jobs.requests():
        payloads = [json.dumps(job).encode() for job in batch]
        await queries.enqueue(["perform"] * len(batch), payloads, [5 * (job[0] == "urgent") for job in batch])


if __name__ == "__main__" and sys.argv[1] == "work":
    jobs.fork_for_each_core()
    uvloop.run(_work(int(sys.argv[2])))
elif __name__ == "__main__":
    uvloop.run(_produce())
