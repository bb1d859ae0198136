"""Declares, reads and fires schedules with a supervisor's statements."""

import asyncio
from datetime import timedelta
from typing import Any

import psycopg

from supervisor.core.features.cron import queries as schedules_sql
from supervisor.core.features.cron.queries import ActiveSchedule, FireResult
from supervisor.core.features.cron.timetable import DueTicks
from supervisor.core.model.cron import CronEntry
from tests.support.database import Database

SECOND = timedelta(seconds=1)


def entry(name: str = "k", kind: str = "k", cron: str = "* * * * * *", **other: Any) -> CronEntry:
    full: dict[str, Any] = {
        "tz": "UTC", "missed": 1, "payload": "{}", "queue": "default", "priority": 0, "max_attempts": 20,
        "max_crashes": 3, "unique_key": None, **other,
    }  # fmt: skip
    return CronEntry(name, kind, cron, **full)


def declare(db: Database, *entries: CronEntry, kinds: tuple[str, ...] = ("k",), ttl_s: float = 60.0) -> set[str] | None:
    async def send() -> list[str] | None:
        async with await psycopg.AsyncConnection.connect(db.conninfo, autocommit=True) as conn:
            return await schedules_sql.declare(conn, db.schema, kinds, entries, ttl_s=ttl_s)

    changed = asyncio.run(send())
    return None if changed is None else set(changed)


def look(db: Database) -> dict[str, ActiveSchedule]:
    async def send() -> list[ActiveSchedule]:
        async with await psycopg.AsyncConnection.connect(db.conninfo, autocommit=True) as conn:
            return await schedules_sql.read_active_schedules(conn, db.schema)

    return {one.name: one for one in asyncio.run(send())}


def fire(db: Database, found: ActiveSchedule, due: DueTicks) -> FireResult | None:
    async def send() -> FireResult | None:
        async with await psycopg.AsyncConnection.connect(db.conninfo, autocommit=True) as conn:
            return (await schedules_sql.fire(conn, db.schema, [(found, due)])).get(found.name)

    return asyncio.run(send())


def due_now(db: Database, name: str = "k", late: timedelta = SECOND) -> ActiveSchedule:
    """An entry whose next tick is so late, as a supervisor sees it."""
    db.execute("update supervisor.schedule set next_at = clock_timestamp() - %s where name = %s", [late, name])
    return look(db)[name]
