"""Handlers declared in a test are gone after it; real libraries as in tests/adapters."""

from collections.abc import Iterator

import pytest

from supervisor.core.model.handler import _registry
from tests.db.shared import db, shared_dbs
from tests.support.library_fixtures import django_conn, engine, open_async, shop

__all__ = ["db", "django_conn", "engine", "open_async", "shared_dbs", "shop"]


@pytest.fixture(autouse=True)
def kinds() -> Iterator[None]:
    before = dict(_registry)
    yield
    _registry.clear()
    _registry.update(before)
