"""This process is the caller of the tasks in shop.py."""

import pytest
from celery import Celery

from tests.celery import shop
from tests.support import logins

# Django's tests in this process would take the tasks of the current application for those of their project.
_OUTSIDE = Celery("outside", broker="memory://", fixups=[])


@pytest.fixture(autouse=True)
def _as_caller(db, monkeypatch):
    monkeypatch.setenv("SUPERVISOR_DATABASE_URL", logins.as_login(db, db.conninfo, "producer", db.schema))
    # Other test files of this process may have set Django up. test_django.py has processes of its own.
    monkeypatch.setattr("supervisor.celery.database._of_django", lambda for_task: None)
    shop.app.set_current()
    yield
    _OUTSIDE.set_current()
