from django.core.management.base import BaseCommand
from django.db import transaction
from django_tasks_db.models import DBTaskResult


class Command(BaseCommand):
    help = "Move the tasks that wait in the table of django-tasks-db to the backend in TASKS."

    @transaction.atomic  # each task is enqueued and deleted in one transaction
    def handle(self, *args, **options):
        waiting = DBTaskResult.objects.select_for_update(skip_locked=True).filter(status="READY")
        for old in waiting:
            old.task.enqueue(*old.args_kwargs["args"], **old.args_kwargs["kwargs"])
            old.delete()
        self.stdout.write(f"moved {len(waiting)} tasks")
