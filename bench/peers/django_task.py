"""The task of the bench's Django project. It is the same for each backend."""

from collections.abc import Callable
from importlib import import_module
from importlib.util import find_spec

task = import_module("django.tasks" if find_spec("django.tasks") else "django_tasks").task
listeners: list[Callable[[int], None]] = []


@task  # type: ignore[untyped-decorator]
def noop(n: int, note: str) -> None:
    """Do nothing but tell the clock of a peer."""
    for seen in listeners:
        seen(n)
