"""Connections of real libraries: `django_conn`, `engine` (SQLAlchemy on psycopg), `open_async` for the others.

They connect to the database `shop`, which has a table for the caller's own rows.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from sqlalchemy import Engine, create_engine

from tests.support.database import SHOP, Database
from tests.support.libraries import DJANGO_NAMES, Async, address, url


@pytest.fixture
def shop(db: Database) -> Database:
    db.execute(SHOP)
    return db


@pytest.fixture
def django_conn(shop: Database) -> Iterator[Any]:
    """`django.db.connection` on *shop*."""
    with django_on(shop) as connection:
        yield connection


@contextmanager
def django_on(db: Database) -> Iterator[Any]:
    """`django.db.connection` on *db*."""
    from django.db import connection

    at = address(db)
    connection.close()
    connection.settings_dict.update({name: at.get(theirs, "") for name, theirs in DJANGO_NAMES.items()})
    yield connection
    assert not connection.in_atomic_block
    connection.close()


@pytest.fixture
def engine(shop: Database) -> Iterator[Engine]:
    found = create_engine(url(shop, "psycopg"))
    yield found
    found.dispose()


@pytest.fixture
def open_async(shop: Database) -> Async:
    return Async(shop)
