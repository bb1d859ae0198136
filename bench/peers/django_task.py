"""The task of the bench's Django project. It is the same for each backend."""

import os
from collections.abc import Callable
from importlib import import_module
from importlib.util import find_spec

from django.db import connection

_QUERIES = "BENCH_QUERY" in os.environ
task = import_module("django.tasks" if find_spec("django.tasks") else "django_tasks").task
listeners: list[Callable[[int], None]] = []


@task  # type: ignore[untyped-decorator]
def noop(n: int, note: str) -> None:
    """Tell the clock of a peer, after one query if BENCH_QUERY is set."""
    if _QUERIES:
        with connection.cursor() as cursor:
            cursor.execute("select 1")
    for seen in listeners:
        seen(n)
