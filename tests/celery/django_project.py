"""A Django project that uses Celery, as the texts of its files."""

FILES = {
    "manage.py": "from django.core.management import execute_from_command_line\n"
    "if __name__ == '__main__': execute_from_command_line()",
    "proj/__init__.py": "from .celery import app",
    "proj/celery.py": """
from celery import Celery
app = Celery("proj")
app.config_from_object("django.conf:settings", namespace="CELERY")
app.autodiscover_tasks()
""",
    "proj/tasks.py": """
from celery import shared_task
from django.db import connection, transaction

@shared_task
def note(text):
    connection.cursor().execute("insert into effects values (0, '', 0, 0, default, %s)", [text])

@shared_task(bind=True)
def replaced(self):
    with transaction.atomic():
        return self.replace(note.s("replacement"))

@shared_task(bind=True)
def undone(self):
    with transaction.atomic():
        note.delay("rolled back in a task")
        self.update_state("progress", "SEEN")
        transaction.set_rollback(True)
    note.delay(self.AsyncResult("progress").state)
""",
    "caller.py": """
import asyncio, datetime, django, pytest
django.setup()
from django.core.management import call_command
from django.db import IntegrityError, connection, transaction
from django.utils import timezone
from django_celery_beat.models import CrontabSchedule, PeriodicTask
from proj.tasks import note, replaced, undone
from supervisor.celery import commit_with

call_command("migrate")
for text in ("committed", "rolled back"):
    with transaction.atomic():
        note.delay(text)
        if hasattr(note, "delay_on_commit"):
            note.delay_on_commit(f"after {text}")
        else:
            transaction.on_commit(lambda: note.delay(f"after {text}"))
        transaction.set_rollback(text == "rolled back")
async def view():
    note.delay("async")
asyncio.run(view())
undone.delay()
replaced.delay()
for fail in (
    lambda: CrontabSchedule.objects.create(minute=None),
    lambda: connection.cursor().execute("insert into django_migrations default values"),
):
    with transaction.atomic():
        try:
            fail()
        except IntegrityError:
            note.delay("alert")
with transaction.atomic():
    with commit_with(None):
        note.delay("survivor")
    result = (note.si("never") | note.si("never"))()
    with pytest.warns(RuntimeWarning, match="until the transaction"):
        assert not any(result.ready() for _ in range(10))
    transaction.set_rollback(True)
PeriodicTask.objects.create(
    name="row", task=note.name, args='["row"]', crontab=CrontabSchedule.objects.create(), one_off=True,
    last_run_at=timezone.now() - datetime.timedelta(minutes=2),
)
""",
}
SETTINGS = """
INSTALLED_APPS = ["proj", "django_celery_beat", "supervisor.django"]
DATABASES = {{"default": {{"ENGINE": "django.db.backends.postgresql", "NAME": "{dbname}", "USER": "{user}",
                         "PASSWORD": {password!r}, "HOST": "{host}", "PORT": "{port}"}}}}
CELERY_BROKER_TRANSPORT = "supervisor.celery:Transport"
CELERY_RESULT_BACKEND = "supervisor.celery:Backend"
"""
