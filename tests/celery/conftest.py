"""This process is the caller of the tasks in shop.py."""

import pytest

from tests.celery import shop
from tests.support import logins


@pytest.fixture(autouse=True)
def _as_caller(db, monkeypatch):
    monkeypatch.setenv("SUPERVISOR_DATABASE_URL", logins.as_login(db, db.conninfo, "producer", db.schema))
    # Other test files of this process may have set Django up. test_django.py has processes of its own.
    monkeypatch.setattr("supervisor.celery.database._of_django", lambda for_task: None)
    shop.app.set_current()
