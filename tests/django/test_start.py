"""A web process of a project imports only what it uses."""

from supervisor.core.control.job_commands import COMMANDS
from tests.support.django_projects import Project

TASK = """
from supervisor.django import job_atomic, task

@task(max_attempts=3)
def receipt(order: int): ...
"""
URLS = """
from django.contrib import admin
from django.urls import include, path

urlpatterns = [path("jobs/", include("supervisor.django.urls")), path("admin/", admin.site.urls)]
"""
UNUSED = (
    "structlog",
    "rich",
    "prometheus_client",
    "starlette",
    "supervisor.core.control",
    "supervisor.core.db.queries.status",
)
WEB_PROCESS = f"""
import sys, shop.tasks, urls
shop.tasks.receipt.enqueue(7)
print([name for name in {UNUSED} if name in sys.modules])
"""


def test_a_process_that_enqueues_imports_no_log_renderer_metrics_or_queries_of_the_admin(db, tmp_path):
    project = Project(tmp_path, db)
    project.write("shop/tasks.py", TASK)
    project.write("urls.py", URLS)

    assert project.shell(WEB_PROCESS).strip() == "[]"
    assert db.statuses() == {"queued": 1}


def test_the_model_has_the_permission_of_each_command(django_conn):
    from supervisor.django.models import Job

    assert set(Job._meta.default_permissions) == {"view"} | {command.permission for command in COMMANDS}
