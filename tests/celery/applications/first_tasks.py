"""More applications run a task with only the two settings and the database URL. Only `make celery-apps` runs this."""

from contextlib import ExitStack, closing

import pytest

from tests.celery.applications.installation import PATIENCE_S, Installation
from tests.celery.applications.moves import MOVE, RESULTS, redis_port  # noqa: F401
from tests.celery.shop import SETTINGS

pytestmark = pytest.mark.timeout(3600)


@pytest.fixture
def redis_url(redis_port):  # noqa: F811
    return f"redis://127.0.0.1:{redis_port}"


@pytest.fixture
def install(blank_db, tmp_path, redis_url):
    with ExitStack() as stack:
        yield lambda name, **options: stack.enter_context(
            closing(Installation(name, "django-admin", blank_db, tmp_path, TEST_REDIS=redis_url, **options))
        )


def move(app, settings=MOVE + RESULTS):
    app.add_settings(settings)
    app.env["SUPERVISOR_DATABASE_URL"] = app.db.conninfo
    app.run("supervisor", "migrate")


def check_and_run(app, path, task):
    """Check the application, and run a supervisor until it has done the waiting *task*."""
    print(app.run("supervisor", "check", "--fail-on", "problem", "--celery", path))
    app.start("supervisor", "supervisor", "run", "--celery", path)
    app.wait_log("supervisor", "supervisor.ready")
    ended = "from supervisor.jobs where kind like %s and status in ('done', 'dead')"
    app.db.wait_for(f"select count(*) {ended}", 1, PATIENCE_S, [f"%{task}"])
    assert app.stop("supervisor") == 0
    assert app.db.rows("select kind, last_error from supervisor.jobs where status = 'dead'") == []
    assert '"level": "error"' not in app.log("supervisor")


PRETALX_TASK = """
from pretalx.mail.tasks import task_send_transient
from pretalx.orga.views.admin import AdminDashboard
task_send_transient.delay(to=["speaker@conference.test"], subject="Accepted", body="See you", html=None)
print("waiting:", AdminDashboard().queue_length())
"""


def test_pretalx(install, redis_url, tmp_path):
    """It reads the length of its queue with Redis's client, in a system check and on a page."""
    on_redis = dict.fromkeys(("PRETALX_REDIS", "PRETALX_CELERY_BROKER", "PRETALX_CELERY_BACKEND"), redis_url)
    app = install("pretalx", DJANGO_SETTINGS_MODULE="pretalx_settings", PRETALX_DATA_DIR=str(tmp_path), **on_redis)
    app.restore(["migrate"])
    move(app)
    assert "waiting: 1" in app.manage("shell", "--unsafe-disable-scopes", "-c", PRETALX_TASK)
    check_and_run(app, "pretalx.celery_app:app", "send_transient")
    assert ["Subject: Accepted" in one.read_text() for one in (tmp_path / "mail").iterdir()] == [True]


MAYAN_TASK = """
from mayan.apps.documents.models import Document, DocumentType
from mayan.apps.documents.tasks.trashed_document_tasks import task_trash_can_empty
from django.core.management import call_command
call_command("search_initialize")
Document.objects.create(document_type=DocumentType.objects.create(label="Invoice"), in_trash=True)
task_trash_can_empty.delay()
"""


def test_mayan_edms(install, tmp_path):
    """Each of its processes writes a key to the result backend during the import, and exits if that fails."""
    app = install("mayan", DJANGO_SETTINGS_MODULE="mayan_settings", MAYAN_MEDIA_ROOT=str(tmp_path))
    app.restore(["migrate", "--run-syncdb"])
    move(app)
    app.manage("shell", "-c", MAYAN_TASK)
    check_and_run(app, "mayan.celery:app", "task_trashed_document_delete")
    assert app.db.value("select count(*) from documents_document") == 0


def test_patchman(install):
    """It has Django 4.2, Celery 5.4 and priorities, and closes its connections before each task."""
    app = install("patchman", DJANGO_SETTINGS_MODULE="patchman_settings")
    app.restore(["migrate"])
    move(app)
    app.db.execute("insert into packages_packagename (name) values ('unused')")
    app.manage("shell", "-c", "from util.tasks import clean_database; clean_database.delay()")
    check_and_run(app, "patchman.celery:app", "clean_database")
    assert app.db.value("select count(*) from packages_packagename") == 0


def test_girder_worker(install):
    """It has no Django. It has its own serializer and task class, reads `sender.pool`, and inspects after each task."""
    app = install("girder")
    move(app, f"app.conf.update({SETTINGS})\n")
    imports = "import girder_settings; from girder_worker._test_plugins.tasks import celery_task as task; "
    app.run("python", "-c", imports + "task.apply_async((20,), task_id='first')")
    check_and_run(app, "girder_settings:app", "celery_task")
    assert "result 20" in app.run("python", "-c", imports + "print('result', task.AsyncResult('first').result)")
