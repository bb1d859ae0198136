"""Real libraries on a real server (tests/support/library_fixtures.py), and a handler to enqueue."""

import pytest

from supervisor import handler
from supervisor.core.model.handler import Handler
from tests.db.shared import db, shared_dbs
from tests.support.library_fixtures import django_conn, engine, open_async, shop

__all__ = ["db", "django_conn", "engine", "open_async", "shared_dbs", "shop"]


@pytest.fixture
def mail() -> Handler[...]:
    def send(user_id: int, lang: str = "en") -> None: ...

    return handler("adapters.mail", queue="email", priority=2)(send)
