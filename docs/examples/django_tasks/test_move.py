from datetime import timedelta

import pytest
import supervisor.django.handlers  # noqa: F401 - loads the tasks, as a worker does
from django.core.management import call_command
from django.db import connection
from django.utils import timezone
from django_tasks_db.models import DBTaskResult
from supervisor.testing import assert_enqueued, drain

from shop.tasks import welcome

OLD = {"default": {"BACKEND": "django_tasks_db.DatabaseBackend"}}


@pytest.mark.django_db
def test_waiting_tasks_move_with_their_options(settings):
    later = timezone.now() + timedelta(hours=1)
    new, settings.TASKS = settings.TASKS, OLD
    welcome.enqueue(7)
    welcome.using(run_after=later, priority=9).enqueue(user_id=8)
    assert DBTaskResult.objects.count() == 2

    settings.TASKS = new
    call_command("move_tasks")

    assert not DBTaskResult.objects.exists()
    assert_enqueued(connection, "shop.tasks.welcome", count=2)
    assert [(ran.status, ran.error) for ran in drain(connection)] == [("done", None)]
    assert [(ran.status, ran.error) for ran in drain(connection, ahead=3700)] == [("done", None)]
