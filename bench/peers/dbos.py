"""DBOS: workflows of steps, taken from a queue.

Each process has an id of its own, as DBOS asks for. A process that is started again with its old id recovers the
workflows that it ran. The queue is polled ten times as often as by default, because workflows wait for that.
"""

import asyncio
import os
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from dbos import DBOS, DBOSClient, DBOSConfig

from bench.peers.shell import NOTE, Clock, Producer, main

QUEUE = "bench"
POLL_S = 0.1
_clock = Clock("drain")


@DBOS.step()  # type: ignore[untyped-decorator]
def step(n: int, number: int) -> int:
    _clock.step(n, number)
    if _clock.step_s:
        time.sleep(_clock.step_s)
    return number


@DBOS.workflow(name="steps")  # type: ignore[untyped-decorator]
def steps(n: int, note: str) -> None:
    for number in range(_clock.steps):
        step(n, number)


def config(url: str) -> DBOSConfig:
    """The settings of one process."""
    return {
        "name": "bench",
        "system_database_url": url,
        "application_version": "1",
        "executor_id": os.environ.get("PEER_NUMBER", "setup"),
        "log_level": "ERROR",
    }


class _Producer:
    def __init__(self, client: DBOSClient) -> None:
        self._client = client

    async def one(self, n: int) -> None:
        options: Any = {"queue_name": QUEUE, "workflow_name": "steps", "app_version": "1"}
        await self._client.enqueue_async(options, n, NOTE)

    async def many(self, count: int) -> None:
        for n in range(count):
            await self.one(n)


class Dbos:
    """The library."""

    async def setup(self, url: str) -> None:
        await asyncio.to_thread(_set_up, url)

    @asynccontextmanager
    async def producer(self, url: str) -> AsyncIterator[Producer]:
        client = DBOSClient(system_database_url=url)
        try:
            yield _Producer(client)
        finally:
            client.destroy()

    async def work(self, url: str, concurrency: int, clock: Clock) -> None:
        global _clock
        _clock = clock
        DBOS(config=config(url))
        await clock.go()
        await asyncio.to_thread(_launch, concurrency)
        await asyncio.Event().wait()


def _set_up(url: str) -> None:
    DBOS(config=config(url))
    DBOS.launch()
    DBOS.destroy()


def _launch(concurrency: int) -> None:
    DBOS.launch()
    DBOS.register_queue(QUEUE, worker_concurrency=concurrency, polling_interval_sec=POLL_S)


if __name__ == "__main__":
    main(Dbos())
