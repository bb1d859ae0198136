"""Leads partitions of the outbox, by its statements or by a relay in the test's process."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import psycopg

from supervisor.outbox.event import Event
from supervisor.outbox.queries import relay as relay_sql
from supervisor.outbox.queries.relay import Lead
from supervisor.outbox.relay import Relay
from supervisor.settings import Settings
from tests.support.database import Database

Conn = psycopg.AsyncConnection[Any]
SCHEMA = "supervisor"


async def lead(conn: Conn, relay: int = 1, lease_s: float = 60.0) -> dict[int, Lead]:
    led = await relay_sql.lead_parts(
        conn, SCHEMA, relay=relay, name="r", host="h", pid=1, version="0", broker="b", leaving=False, waiting=False,
        detail={}, lease_s=lease_s,
    )  # fmt: skip
    return {one.part: one for one in led}


class SlowBroker:
    """A broker that keeps the answer for some events until it is given."""

    def __init__(self) -> None:
        self.sent: list[int] = []
        self.slow: dict[int, asyncio.Future[None]] = {}

    async def connect(self) -> None:
        pass

    async def publish(self, event: Event) -> None:
        self.sent.append(event.id)
        answer = self.slow.pop(event.id, None)
        if answer is not None:
            await answer

    async def check(self) -> None:
        pass

    async def close(self) -> None:
        pass


@asynccontextmanager
async def relaying(db: Database, broker: SlowBroker, **settings: object) -> AsyncIterator[Relay]:
    """A relay in this process, stopped at the end."""
    made = Relay(
        Settings.model_validate({"outbox_lease_s": 4, "retry_base_s": 0.1, "poll_every_s": 0.2, **settings}),
        db.conninfo,
        broker,
        broker="slow",
    )
    stop = asyncio.Event()
    running = asyncio.create_task(made.run(stop))
    try:
        yield made
    finally:
        stop.set()
        await running
