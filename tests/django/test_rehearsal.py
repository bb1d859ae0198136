"""Rehearsed tasks of a Django project: the ORM writes in the transaction that is rolled back."""

from pathlib import Path
from typing import Any

import pytest
from django.contrib.contenttypes.models import ContentType

from supervisor.rehearsal import rehearse
from tests.support import warm
from tests.support.database import Database
from tests.support.jobs import dead
from tests.support.pgbouncer import PgBouncer
from tests.support.pooled_sessions import left_behind
from tests.support.service import ROOT

WRITES_AT_IMPORT = """
from contextlib import nullcontext, suppress
import supervisor.django.handlers
from django.contrib.contenttypes.models import ContentType
from django.db import InternalError, transaction

for block in (nullcontext(), transaction.atomic()):
    with suppress(InternalError), block:
        ContentType.objects.create(app_label="at import", model=type(block).__name__)
"""


def test_tasks_write_by_the_orm_and_leave_nothing(site: Any, db: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "tests.support.project.settings")
    monkeypatch.setenv("EFFECTS_DATABASE_URL", db.conninfo)
    monkeypatch.setattr("subprocess.Popen", warm.Popen)
    tasks = "tests.support.project.tasks"
    jobs = [
        dead(db, f"{tasks}.create", '{"args": ["new"]}'),
        dead(db, f"{tasks}.report", '{"args": ["counted"]}'),
        dead(db, f"{tasks}.fail", '{"args": ["away"]}'),
        dead(db, "orm.atomic", '{"name": "new"}'),
        dead(db, "orm.atomic_async", '{"name": "new"}'),
    ]
    before = ContentType.objects.count()
    found = rehearse(db.conninfo, db.schema, ["supervisor.django.handlers"], jobs, statement_timeout_s=10)
    assert [(one.end, one.why) for one in found] == [
        ("done", ""), ("done", ""), ("fails", "ConnectionRefusedError: away"), ("done", ""), ("done", ""),
    ]  # fmt: skip
    assert ContentType.objects.count() == before
    assert db.value("select count(*)::int from supervisor.dead_letter") == len(jobs)


def test_behind_a_pooler_the_orm_cannot_write_outside_of_a_job(
    site: Any, db: Database, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    (tmp_path / "writing.py").write_text(WRITES_AT_IMPORT)
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "tests.support.project.settings")
    monkeypatch.setenv("PYTHONPATH", f"{ROOT}:{tmp_path}")
    jobs, before = [dead(db, "orm.atomic", '{"name": "new"}')], ContentType.objects.count()
    with PgBouncer(db.server) as pooler:
        monkeypatch.setenv("EFFECTS_DATABASE_URL", pooled := pooler.conninfo(db.name))
        [found] = rehearse(pooled, db.schema, ["writing"], jobs, statement_timeout_s=10)
        assert (found.end, ContentType.objects.count(), left_behind(pooled)) == ("done", before, [])
