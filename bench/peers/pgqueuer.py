"""pgqueuer, on asyncpg. Its limits belong to entrypoints, so each key of a limit is an entrypoint."""

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import asyncpg
from pgqueuer import PgQueuer
from pgqueuer.db import AsyncpgDriver
from pgqueuer.queries import Queries

from bench.peers.shell import FEATURE, KEYS, LIMIT, NOTE, Clock, Producer, key, main


class _Producer:
    def __init__(self, queries: Any) -> None:
        self._queries = queries

    async def one(self, n: int) -> None:
        await self._queries.enqueue("noop", json.dumps({"n": n, "note": NOTE}).encode())

    async def many(self, count: int) -> None:
        payloads = [json.dumps({"n": n, "note": NOTE}).encode() for n in range(count)]
        names = [*map(key, range(count))] if LIMIT else ["noop"] * count
        unique = {"dedupe_key": [*map(key, range(count))], "on_conflict": "skip"} if FEATURE == "unique" else {}
        await self._queries.enqueue(names, payloads, [0] * count, **unique)


class Pgqueuer:
    """The library."""

    async def setup(self, url: str) -> None:
        conn = await asyncpg.connect(url)
        await Queries(AsyncpgDriver(conn)).install()
        await conn.close()

    @asynccontextmanager
    async def producer(self, url: str) -> AsyncIterator[Producer]:
        conn = await asyncpg.connect(url)
        try:
            yield _Producer(Queries(AsyncpgDriver(conn)))
        finally:
            await conn.close()

    async def work(self, url: str, concurrency: int, clock: Clock) -> None:
        conn = await asyncpg.connect(url)
        queuer = PgQueuer(AsyncpgDriver(conn))

        async def noop(job: Any) -> None:
            clock.seen(json.loads(job.payload)["n"])

        for name in map(key, range(KEYS)) if LIMIT else ["noop"]:
            queuer.entrypoint(name, concurrency_limit=LIMIT)(noop)
        if clock.latency:
            running = queuer.run(batch_size=10)
            await clock.go()
            await running
        else:
            await clock.go()
            await queuer.run(batch_size=concurrency)


if __name__ == "__main__":
    main(Pgqueuer())
