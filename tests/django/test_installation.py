"""`migrate` installs and upgrades the queue beside the project's tables, leaves newer releases alone, and goes back."""

import io
from pathlib import Path
from typing import Any

import pytest
from django.contrib.auth.models import Group
from django.core.management import call_command
from django.core.management.color import no_style
from django.core.management.sql import emit_post_migrate_signal
from django.db.migrations.exceptions import IrreversibleError
from django.test import override_settings

from supervisor import enqueue
from supervisor.core.db.schema.migrate import known_version
from supervisor.django.models import Job, ReadOnly
from supervisor.queues import pause_queue
from tests.support.database import Database
from tests.support.library_fixtures import django_on

pytestmark = pytest.mark.slow

VERSION = "select max(version) from supervisor.migration"


def migrate(*words: str) -> str:
    out = io.StringIO()
    call_command("migrate", *words, stdout=out)
    return out.getvalue()


def test_migrate_installs_and_upgrades_the_queue(blank_db: Database) -> None:
    db = blank_db
    with django_on(db) as connection:
        migrate()
        assert db.value(VERSION) == known_version()
        assert "No changes detected" in called("makemigrations", "--check", "--dry-run")

        db.execute("update supervisor.migration set functions = 'old', functions_by = '0.0.1'")
        assert "Upgraded the job queue in schema supervisor" in migrate("supervisor")
        assert "job queue" not in migrate("supervisor"), "nothing to do"

        db.execute("insert into supervisor.migration (version, name) values (9999, '9999_later')")
        assert "was left as it is" in migrate("supervisor"), "the release before is deployed again"
        db.execute("delete from supervisor.migration where version = 9999")

        enqueue(connection, "mail", unique_key="k", unique_for=60)
        job = Job.objects.get()
        for change in (job.save, job.delete):
            with pytest.raises(ReadOnly, match="cancel_jobs"):
                change()
        with pytest.raises(IrreversibleError, match=r"still has jobs \(1\)"):
            migrate("supervisor", "zero")
        assert db.value("select count(*) from supervisor.job") == 1

        emit_post_migrate_signal(0, False, "default")  # as programs do to create permissions
        assert db.value("select count(*) from supervisor.job") == 1
        call_command("flush", interactive=False, verbosity=0)
        assert db.rows("select id from supervisor.jobs union all select job_id from supervisor.unique_hold") == []

        migrate("supervisor", "zero")
        assert db.value("select to_regnamespace('supervisor') is null")
        migrate("contenttypes")
        assert db.value("select to_regnamespace('supervisor') is null"), "it is not installed again by others"


def test_another_database_gets_no_queue() -> None:
    from django.db import connections

    call_command("migrate", "supervisor", database="lite", verbosity=0)
    assert connections["lite"].introspection.table_names() == ["django_migrations"]


class Elsewhere:
    def allow_migrate(self, db: str, app_label: str, **_: Any) -> bool | None:
        return False if app_label == "supervisor" else None


def test_the_router_decides_which_database_has_the_queue(blank_db: Database) -> None:
    with django_on(blank_db), override_settings(DATABASE_ROUTERS=["tests.django.test_installation.Elsewhere"]):
        migrate()
    assert blank_db.value("select to_regnamespace('supervisor') is null")
    assert blank_db.value("select to_regclass('auth_user') is not null")


def called(*words: str) -> str:
    out = io.StringIO()
    call_command(*words, stdout=out)
    return out.getvalue()


def test_a_dump_of_the_project_can_be_loaded(site: Any, db: Database, tmp_path: Path) -> None:
    Group.objects.create(name="clerks")
    enqueue(site, "mail", {"secret": 7})
    pause_queue(site, "default")
    plain, whole = tmp_path / "plain.json", tmp_path / "whole.json"
    plain.write_text(called("dumpdata"))
    whole.write_text(called("dumpdata", "supervisor", "auth.Group"))
    assert ("secret" in plain.read_text(), "secret" in whole.read_text()) == (False, True)

    call_command("flush", interactive=False, inhibit_post_migrate=True)
    called("loaddata", str(plain))
    Group.objects.get(name="clerks").delete()
    with pytest.warns(UserWarning, match=r"rows of supervisor\.(Job|Queue) were not loaded"):
        called("loaddata", str(whole))
    assert (Group.objects.get().name, Job.objects.count()) == ("clerks", 0)


def test_only_a_flush_that_is_carried_out_empties_the_queue(site: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    enqueue(site, "mail")
    monkeypatch.setattr("builtins.input", lambda _: "no")
    assert "cancelled" in called("flush")
    site.ops.execute_sql_flush(site.ops.sql_flush(no_style(), ["django_session"]))
    assert Job.objects.count() == 1
