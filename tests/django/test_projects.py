"""Projects as teams have them, each in processes of its own: other backends, test cases, modules, settings."""

from importlib.util import find_spec
from pathlib import Path
from typing import Final

import pytest
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from supervisor import enqueue
from supervisor.django.interface import IN_DJANGO
from tests.support.database import Database
from tests.support.django_projects import TASKS, Project
from tests.support.packages import PSYCOPG2, beside
from tests.support.pages import examples

pytestmark = pytest.mark.slow


@pytest.fixture
def project(tmp_path: Path, db: Database) -> Project:
    return Project(tmp_path, db)


WITH_OPTIONS: Final = """
from supervisor.django import job_atomic, task

@task(max_attempts=5, timeout=30, cron="0 3 * * *", tz="UTC")
def double(n=1):
    return 2 * n

@task(takes_context=True, max_attempts=5)
def book(context):
    context.job.progress(0.5)
    with job_atomic(context.job):
        context.job.set_result("booked")
"""


@pytest.mark.parametrize(
    ("backend", "printed"),
    [("immediate.ImmediateBackend", "SUCCESSFUL 4 SUCCESSFUL booked"), ("dummy.DummyBackend", "READY READY")],
)
def test_the_backends_of_test_settings_ignore_the_options(project: Project, backend: str, printed: str) -> None:
    project.settings(f'TASKS["default"]["BACKEND"] = "{TASKS}.backends.{backend}"')
    project.write("shop/tasks.py", WITH_OPTIONS)
    code = """
from django.core.management import call_command
from shop.tasks import book, double
call_command("check", stdout=open("/dev/null", "w"))
for result in (double.using(unique_key="k", priority=3).enqueue(2), book.enqueue()):
    print(result.status, *([result.return_value] if result.is_finished else []))
"""
    assert " ".join(project.shell(code).split()) == printed


def test_a_task_runs_in_whichever_module_it_is(project: Project, db: Database) -> None:
    declared = f"from {TASKS} import task\n@task\ndef notify():\n    return __name__\n"
    modules = ["shop.management.commands.nightly", "shop.services.mail", "shop.views", "tools"]
    for module in modules:
        project.write(f"{module.replace('.', '/')}.py", declared)
    project.write("shop/reports.py", WITH_OPTIONS)
    project.write("urls.py", "import shop.reports, shop.views\nurlpatterns = []")
    project.settings('ROOT_URLCONF = "urls"')
    project.shell("\n".join(f"import {module}; {module}.notify.enqueue()" for module in modules))

    log = project.run()

    assert [value for (value,) in db.rows("select value from supervisor.result order by job_id")] == modules, log
    assert db.rows("select kind from supervisor.schedule") == [("shop.reports.double",)]


def test_a_kind_that_is_no_task_imports_nothing_and_stays_queued(project: Project) -> None:
    project.write("script.py", "print('a script has run')\ndef main(): ...")
    project.write(
        "broken.py", "from supervisor.django import task\n@task\ndef notify(): ...\nraise ValueError('at import')"
    )
    printed = project.shell("""
import supervisor.django.handlers
from django.db import connection
from supervisor import enqueue, testing
for kind in ("script.main", "broken.notify", "shop.none.notify", ".", "json.loads"):
    enqueue(connection, kind)
print({(ran.reason, ran.status) for ran in testing.drain(connection)})
""")
    assert "{('unknown_kind', 'queued')}" in printed
    assert "a script has run" not in printed
    assert "ValueError('at import')" in printed


CASES: Final = """
from django.db import connection
from django.test import LiveServerTestCase, TestCase, TransactionTestCase
from supervisor import enqueue, publish
from supervisor.queues import pause_queue
from supervisor.schedules import add_schedule
from supervisor.testing import drain

import supervisor.django.handlers

class Leaves:
    def test_first(self):
        with connection.cursor() as cursor:
            for table in ("jobs", "queue", "schedule", "outbox", "rate", "gate_note"):
                cursor.execute(f"select count(*) from supervisor.{table}")
                self.assertEqual(cursor.fetchone(), (0,), table)
        from shop.later import double
        double.using(unique_key="k", unique_for=60, rate_key="r", rate_limit=1, rate_period=3600).enqueue()
        self.assertEqual([ran.status for ran in drain(connection)], ["done"])
        enqueue(connection, "mail")
        publish(connection, "orders", {})
        add_schedule(connection, "nightly", "mail", cron="0 3 * * *")
        pause_queue(connection, "default")

    test_second = test_first

class InTransaction(Leaves, TestCase): ...
class Flushed(Leaves, TransactionTestCase): ...
class Live(Leaves, LiveServerTestCase): ...

class Serialized(Leaves, TransactionTestCase):
    serialized_rollback = True

class FewApps(Leaves, TransactionTestCase):
    available_apps = ["shop"]
"""


def test_no_test_case_leaves_anything_to_the_next(project: Project) -> None:
    project.write("shop/later.py", "from supervisor.django import task\n@task\ndef double(): ...")
    project.write("shop/tests.py", CASES)
    project.write("shop/management/commands/flush.py", "from django.core.management.commands.flush import Command")
    project.settings(
        'INSTALLED_APPS = ["shop", "supervisor.django"]\nMIDDLEWARE, ROOT_URLCONF = [], None\nTEMPLATES = []\n'
    )
    assert "Ran 10 tests" in project.manage("test", "shop", "--keepdb", "--noinput")


CRONS: Final = """
from supervisor import Cron, handler
from supervisor.django import task

@task(cron="0 3 * * *")
def unnamed(): ...

@task(cron="0 3 * * *", tz="UTC")
def meant(): ...

@handler("several", aliases=["former"], cron=[
    Cron("*/5 * * * *", name="often"), Cron("CRON_TZ=UTC 0 4 * * *", name="line"), Cron("@daily", name="daily"),
])
def several() -> None: ...
"""


@pytest.mark.parametrize(("zone", "kinds"), [("Europe/London", ["several", "shop.tasks.unnamed"]), ("Etc/UTC", [])])
def test_a_check_warns_of_a_cron_that_is_in_utc_by_default(project: Project, zone: str, kinds: list[str]) -> None:
    project.write("shop/tasks.py", CRONS)
    project.settings(f"TIME_ZONE = {zone!r}")
    warned = [line for line in project.manage("check").splitlines() if "supervisor.W003" in line]
    assert [line.split(" of ")[1].split()[0] for line in warned] == kinds


def test_a_service_on_another_database_is_named(project: Project, db: Database, blank_db: Database) -> None:
    names = f"name different databases: '{blank_db.name}' at"
    assert names in project.manage("check", SUPERVISOR_DATABASE_URL=blank_db.conninfo)
    assert names in project.run("--migrate", SUPERVISOR_DATABASE_URL=blank_db.conninfo)

    at = conninfo_to_dict(db.conninfo)
    by_two_hosts = make_conninfo(db.conninfo, host=f"{at['host']},{at['host']}", port=f"{at['port']},{at['port']}")
    assert "W004" not in project.manage("check", SUPERVISOR_DATABASE_URL=by_two_hosts)
    project.settings(f"SUPERVISOR_DATABASE_URL = {make_conninfo(db.conninfo, host='/nowhere')!r}")
    assert "one of them does not answer" in project.manage("check")


def test_a_check_names_an_isolation_level_at_which_job_atomic_refuses(project: Project, db: Database) -> None:
    project.settings('DATABASES["default"]["OPTIONS"]["isolation_level"] = 3')
    assert "W005" not in project.manage("check"), "nothing uses job_atomic"
    project.write("shop/tasks.py", WITH_OPTIONS)
    assert "isolation level REPEATABLE READ" in project.manage("check")
    project.settings('DATABASES["default"]["OPTIONS"]["options"] = "-c default_transaction_read_only=off"')
    db.execute(f"alter role current_user in database {db.name} set default_transaction_isolation = serializable")
    assert "isolation level SERIALIZABLE" in project.manage("check", "--database=default")


def test_a_check_tells_a_psycopg2_project_that_its_driver_has_changed(project: Project) -> None:
    assert "W006" not in project.manage("check")
    project.settings(f"os.sys.path.append({str(beside(PSYCOPG2))!r})")
    assert "(supervisor.W006) psycopg2-binary is installed, but Django uses psycopg 3" in project.manage("check")


@pytest.mark.skipif(IN_DJANGO, reason="Django has tasks of its own")
@pytest.mark.parametrize("release", ["0.7.0", "0.11.0"])
def test_an_old_django_tasks_is_named_and_handlers_run_beside_it(project: Project, db: Database, release: str) -> None:
    old = f"os.sys.path.insert(0, {str(beside(f'django-tasks=={release}'))!r})\n"
    project.settings(old)
    with pytest.raises(AssertionError, match=f"need django-tasks 0.12 or newer, and {release} is installed"):
        project.manage("check")

    project.settings(old + "del TASKS")
    project.write("shop/tasks.py", "from supervisor import handler\n@handler('plain')\ndef plain() -> None: ...")
    enqueue(db.connect(), "plain")
    assert "no issues" in project.manage("check")
    project.run()
    assert db.statuses() == {"done": 1}


OF_THE_PACKAGE: Final = """
import pickle
from django.db import connection
from django_tasks import exceptions, signals
from shop.tasks import index, purge
from supervisor.testing import drain
import supervisor.django.handlers

for name in ("task_enqueued", "task_started", "task_finished"):
    getattr(signals, name).connect(lambda name=name, **_: print(name), weak=False)
results = [index.enqueue(), purge.enqueue()]
drain(connection)
for error, call in (
    (exceptions.TaskResultDoesNotExist, lambda: index.get_result("999")),
    (exceptions.TaskResultMismatch, lambda: purge.get_result(results[0].id)),
    (exceptions.InvalidTaskError, lambda: index.using(priority=1000)),
    (exceptions.InvalidTaskError, lambda: index.enqueue("\\0")),
):
    try:
        call()
    except error as raised:
        assert isinstance(pickle.loads(pickle.dumps(raised)), error)
        print("caught")
"""


def test_code_that_imports_django_tasks_gets_its_signals_and_exceptions(project: Project) -> None:
    assert find_spec("django_tasks"), "it is installed beside each release of Django"
    project.write(
        "shop/tasks.py", "from django_tasks import task\n@task()\ndef index(): ...\n@task()\nasync def purge(): ..."
    )
    printed = project.shell(OF_THE_PACKAGE).split()
    assert printed == ["task_enqueued"] * 2 + ["task_started", "task_finished"] * 2 + ["caught"] * 4


ORDER: Final = """
from django.db import models

class Order(models.Model):
    email = models.TextField()
    status = models.TextField(default="new")
"""


def test_the_examples_of_the_page_work_as_they_are_printed(project: Project, db: Database) -> None:
    printed = [one.code for one in examples("django.md", __file__)]
    settings, migrate, tasks, view, run, options, handler, workflow, tests = printed
    own = settings.replace("# ...", '"shop",') + 'ROOT_URLCONF = "urls"\nMIDDLEWARE = []\n'
    project.settings(own.replace('"django_tasks",', "") if IN_DJANGO else own)
    declared, enqueued = options.split("\n\n\n")
    project.write("urls.py", "urlpatterns = []")
    project.write("shop/models.py", ORDER)
    project.write("shop/tasks.py", "\n".join([tasks, declared, handler, workflow]))
    project.write("shop/tests.py", tests)
    project.manage("makemigrations", "shop")
    project.manage(*migrate.partition("#")[0].split()[2:])
    names = "from django.db import connection, transaction\nfrom shop.tasks import *\nemail = 'ann@example.org'\n"
    fulfilled = (
        "from supervisor import signal\n"
        "other = Order.objects.create(email='bob@example.org')\n"
        "fulfil.enqueue(connection, order_id=other.pk)\n"
        "signal(connection, f'packed:{other.pk}')\n"
    )
    project.shell(f"{names}{view}{enqueued}confirm.enqueue(connection, order_id=order.pk)\n{fulfilled}")

    assert run == "python manage.py supervisor run\n"
    project.run()

    done = {kind for (kind,) in db.rows("select kind from supervisor.jobs where status = 'done'")}
    assert done == {"shop.tasks.write_receipt", "shop.tasks.sync_stock", "order.confirm", "order.fulfil"}
    orders = db.rows("select email, status from shop_order order by id")
    assert orders == [("ann@example.org", "confirmed"), ("bob@example.org", "shipped")]
    assert "Ran 1 test" in project.manage("test", "--keepdb", "--no-input")
