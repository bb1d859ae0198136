"""The Django integration: a task backend, a management command and admin pages.

    INSTALLED_APPS += ["supervisor.django"]                                the command, the migrations, the admin
    TASKS = {"default": {"BACKEND": "supervisor.django.Backend"}}          Django's tasks run on this service

    with job_atomic(job): ...                                              in a handler: the ORM's writes commit
                                                                           together with the end of the job

    settings.py --settings.py--> SUPERVISOR_* variables        database.py: which database, its address, its schema
    task.enqueue() --backend.py--> a job --discovery.py, running.py--> the task, in a worker
    jobs, queues, schedules --models.py--> admin.py

Always true: importing this package imports nothing of Django, so that it can be listed in INSTALLED_APPS. Names are
loaded when they are first used.

Elsewhere: enqueueing on Django's connection (core/adapters/django.py); its connections in workers
(service/worker/frameworks/); the page for users (docs/django.md).
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from supervisor.django.backend import Backend
    from supervisor.django.context import TaskContext
    from supervisor.django.database import worker_database
    from supervisor.django.declaration import task
    from supervisor.django.embedded import embedded_database
    from supervisor.django.transactions import job_atomic

__all__ = ["Backend", "TaskContext", "embedded_database", "job_atomic", "task", "worker_database"]

_MODULE_BY_NAME: Final = {
    "Backend": "backend",
    "TaskContext": "context",
    "embedded_database": "embedded",
    "job_atomic": "transactions",
    "task": "declaration",
    "worker_database": "database",
}


def __getattr__(name: str) -> Any:
    if name in _MODULE_BY_NAME:
        return getattr(import_module(f"{__name__}.{_MODULE_BY_NAME[name]}"), name)
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
