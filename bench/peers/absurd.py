"""absurd: tasks of steps.

Its workers take over the tasks of a dead worker when the claims expire, by default after 120 s. The bench sets 5 s when
it kills processes.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from absurd_sdk import AsyncAbsurd
from absurdctl import BUNDLED_SCHEMA_SQL
from psycopg import AsyncConnection

from bench.peers.shell import NOTE, Clock, Producer, main

_QUEUE = "bench"


class _Producer:
    def __init__(self, conn: AsyncConnection[Any]) -> None:
        self._conn = conn
        self._app = AsyncAbsurd(conn, queue_name=_QUEUE)

    async def one(self, n: int) -> None:
        # Each kill costs a task one attempt, and by default it has five.
        await self._app.spawn("steps", {"n": n, "note": NOTE}, queue=_QUEUE, max_attempts=1000)

    async def many(self, count: int) -> None:
        async with self._conn.transaction():
            for n in range(count):
                await self.one(n)


class Absurd:
    """The library."""

    async def setup(self, url: str) -> None:
        async with await AsyncConnection.connect(url, autocommit=True) as conn:
            await conn.execute(BUNDLED_SCHEMA_SQL.encode())
            await AsyncAbsurd(conn, queue_name=_QUEUE).create_queue(_QUEUE)

    @asynccontextmanager
    async def producer(self, url: str) -> AsyncIterator[Producer]:
        async with await AsyncConnection.connect(url, autocommit=True) as conn:
            yield _Producer(conn)

    async def work(self, url: str, concurrency: int, clock: Clock) -> None:
        app = AsyncAbsurd(url, queue_name=_QUEUE)

        @app.register_task("steps")  # type: ignore[untyped-decorator]
        async def steps(params: dict[str, Any], ctx: Any) -> None:
            for number in range(clock.steps):

                async def step(number: int = number) -> int:
                    clock.step(params["n"], number)
                    if clock.step_s:
                        await asyncio.sleep(clock.step_s)
                    return number

                await ctx.step("step", step)

        await clock.go()
        await app.start_worker(concurrency=concurrency, claim_timeout=5 if clock.latency else 120)


if __name__ == "__main__":
    main(Absurd())
