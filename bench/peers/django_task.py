"""The task of the bench's Django project. It is the same for each backend."""

import os
from collections.abc import Callable
from importlib import import_module
from importlib.util import find_spec

from django.db import connection

from bench.tools.starts import IS_WATCHED, mark_start

_QUERIES = "BENCH_QUERY" in os.environ
task = import_module("django.tasks" if find_spec("django.tasks") else "django_tasks").task
listeners: list[Callable[[int], None]] = []


@task  # type: ignore[untyped-decorator]
def noop(n: int, note: str) -> None:
    """Tell the clock of the service or of a peer, and make one query if BENCH_QUERY is set."""
    if IS_WATCHED:
        mark_start()
    for seen in listeners:
        seen(n)
    if _QUERIES:
        with connection.cursor() as cursor:
            cursor.execute("select 1")
