"""awa, whose Python workers run on a core in Rust. Jobs are added with COPY."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

from awa import AsyncClient

from bench.peers.shell import NOTE, Clock, Producer, main


@dataclass
class Noop:
    """The arguments of a job."""

    n: int
    note: str


class _Producer:
    def __init__(self, client: Any) -> None:
        self._client = client

    async def one(self, n: int) -> None:
        await self._client.insert(Noop(n, NOTE))

    async def many(self, count: int) -> None:
        await self._client.enqueue_many_copy([Noop(n, NOTE) for n in range(count)])


class Awa:
    """The library."""

    async def setup(self, url: str) -> None:
        async with AsyncClient(url) as client:
            await client.migrate()
            await client.install_queue_storage()

    @asynccontextmanager
    async def producer(self, url: str) -> AsyncIterator[Producer]:
        async with AsyncClient(url, max_connections=2) as client:
            yield _Producer(client)

    async def work(self, url: str, concurrency: int, clock: Clock) -> None:
        client = AsyncClient(url)

        async def noop(job: Any) -> None:
            clock.seen(job.args.n)

        client.task(Noop)(noop)
        await clock.go()
        await client.start([("default", concurrency)], poll_interval_ms=25)
        await asyncio.Event().wait()


if __name__ == "__main__":
    main(Awa())
