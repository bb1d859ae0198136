"""Whether this project has an interface for tasks that the backend can use. It imports none.

A project without one can still use handlers, the command and the admin.

Elsewhere: the names of that interface (interface.py).
"""

import re
from importlib import metadata
from importlib.util import find_spec
from typing import Final

IN_DJANGO: Final = find_spec("django.tasks") is not None
"""Whether Django itself has tasks."""

_MIN_VERSION: Final = (0, 12)  # the first release of django-tasks with the names and states of Django 6


def why_no_tasks() -> str | None:
    """Why the project cannot have tasks on this service, with the remedy. None if it can."""
    if IN_DJANGO:
        return None
    requirement = "django-tasks {}.{} or newer".format(*_MIN_VERSION)
    if find_spec("django_tasks") is None:
        return f"this release of Django has no tasks: install {requirement}, and add 'django_tasks' to INSTALLED_APPS"
    try:
        release = metadata.version("django-tasks")
    except metadata.PackageNotFoundError:  # a copy in the project, whose release is unknown
        return None
    if tuple(map(int, re.findall(r"\d+", release)[:2])) >= _MIN_VERSION:
        return None
    return (
        f"the tasks of supervisor.django need {requirement}, and {release} is installed: upgrade it. If another "
        "package pins the old version, keep your backend in TASKS, and write jobs with supervisor.handler"
    )
