"""One script for every kind of connection, sync and async.

def script(conn: Any, write: Write) -> Script:
    assert (yield pause_queue(conn, "q"))       what is awaited on an async connection is awaited here
    yield write("insert into business values (1)")

CONNECTIONS["asyncpg"](shop, script)            in a transaction, which commits
"""

import asyncio
from collections.abc import Callable, Generator
from contextlib import AbstractAsyncContextManager, AbstractContextManager, closing
from typing import Any

from django.db import connection, transaction
from sqlalchemy import create_engine, text
from sqlalchemy.ext.asyncio import AsyncSession
from sqlalchemy.orm import Session

from supervisor.core.adapters.operation import drive, drive_async
from tests.support.database import Database
from tests.support.libraries import DJANGO_NAMES, Async, address, url
from tests.support.packages import psycopg2

type Write = Callable[[str], Any]
type Script = Generator[Any, Any]
type Run = Callable[[Database, Callable[[Any, Write], Script]], None]


def enter(block: AbstractContextManager[Any] | AbstractAsyncContextManager[Any]) -> Any:
    """Begin `with` or `async with`."""
    return block.__enter__() if isinstance(block, AbstractContextManager) else block.__aenter__()


def leave(block: AbstractContextManager[Any] | AbstractAsyncContextManager[Any], error: Exception | None = None) -> Any:
    """End it, by *error* if there is one; true when the block has swallowed that."""
    ended = (None, None, None) if error is None else (type(error), error, error.__traceback__)
    return block.__exit__(*ended) if isinstance(block, AbstractContextManager) else block.__aexit__(*ended)


async def _await(value: Any) -> Any:
    return await value


def _psycopg(autocommit: bool) -> Run:
    def run(db: Database, script: Any) -> None:
        with db.connect(autocommit=autocommit) as conn:
            drive(script(conn, conn.execute), lambda value: value)

    return run


def _psycopg_async(autocommit: bool) -> Run:
    def run(db: Database, script: Any) -> None:
        async def use() -> None:
            async with await db.aconnect(autocommit=autocommit) as conn:
                await drive_async(script(conn, conn.execute), _await)

        asyncio.run(use())

    return run


def _psycopg2(autocommit: bool) -> Run:
    def run(db: Database, script: Any) -> None:
        with closing(psycopg2().connect(db.conninfo, cursor_factory=psycopg2().extras.RealDictCursor)) as conn:
            conn.autocommit = autocommit
            drive(script(conn, conn.cursor().execute), lambda value: value)
            conn.commit()

    return run


def _django(atomic: bool) -> Run:
    def run(db: Database, script: Any) -> None:
        at = address(db)
        connection.close()
        connection.settings_dict.update({name: at.get(theirs, "") for name, theirs in DJANGO_NAMES.items()})

        def write(statement: str) -> None:
            with connection.cursor() as cursor:
                cursor.execute(statement)

        try:
            if atomic:
                with transaction.atomic():
                    drive(script(connection, write), lambda value: value)
            else:
                drive(script(connection, write), lambda value: value)
        finally:
            connection.close()

    return run


def _sqlalchemy(make: str, driver: str = "psycopg", **options: Any) -> Run:
    def run(db: Database, script: Any) -> None:
        engine = create_engine(url(db, driver), module=psycopg2() if driver == "psycopg2" else None, **options)
        try:
            with Session(engine) if make == "session" else engine.connect() as conn:
                drive(script(conn, lambda statement: conn.execute(text(statement))), lambda value: value)
                conn.commit()
        finally:
            engine.dispose()

    return run


def _sqlalchemy_async(make: str, driver: str, **options: Any) -> Run:
    def run(db: Database, script: Any) -> None:
        async def use() -> None:
            async with (
                Async(db).engine(driver, **options) as engine,
                AsyncSession(engine) if make == "session" else engine.connect() as conn,
            ):
                await drive_async(script(conn, lambda statement: conn.execute(text(statement))), _await)
                await conn.commit()

        asyncio.run(use())

    return run


def _asyncpg(begun: bool) -> Run:
    def run(db: Database, script: Any) -> None:
        async def use() -> None:
            async with Async(db).asyncpg() as conn:
                if begun:
                    async with conn.transaction():
                        await drive_async(script(conn, conn.execute), _await)
                else:
                    await drive_async(script(conn, conn.execute), _await)

        asyncio.run(use())

    return run


#: Those that commit each statement by themselves.
AUTOCOMMIT: dict[str, Run] = {
    "psycopg, autocommit": _psycopg(True),
    "psycopg async, autocommit": _psycopg_async(True),
    "psycopg2, autocommit": _psycopg2(True),
    "django, autocommit": _django(False),
    "sqlalchemy, autocommit": _sqlalchemy("connection", isolation_level="AUTOCOMMIT"),
    "sqlalchemy async on asyncpg, autocommit": _sqlalchemy_async("connection", "asyncpg", isolation_level="AUTOCOMMIT"),
    "asyncpg, autocommit": _asyncpg(False),
}

CONNECTIONS: dict[str, Run] = {
    "psycopg": _psycopg(False),
    "psycopg async": _psycopg_async(False),
    "psycopg2": _psycopg2(False),
    "django": _django(True),
    "sqlalchemy": _sqlalchemy("connection"),
    "sqlalchemy on psycopg2": _sqlalchemy("connection", "psycopg2"),
    "sqlalchemy session": _sqlalchemy("session"),
    "sqlalchemy async on psycopg": _sqlalchemy_async("connection", "psycopg"),
    "sqlalchemy async on asyncpg": _sqlalchemy_async("connection", "asyncpg"),
    "sqlalchemy async session": _sqlalchemy_async("session", "asyncpg"),
    "asyncpg": _asyncpg(True),
    **AUTOCOMMIT,
}
