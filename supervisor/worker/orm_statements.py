"""Tells the running workflow about each statement that Django or SQLAlchemy sends, through their public hooks.

Always true: nothing is installed before the first run of a workflow, and neither library is imported here. Outside a
workflow, a statement costs one look at a context variable.

Elsewhere: what the workflow makes of it (durable/calls/mistakes.py).
"""

import sys
from collections.abc import Callable
from functools import cache
from typing import Any

from supervisor.model.steps import inside_workflow
from supervisor.worker.frameworks import django_connections


def watch() -> None:
    """Watch the libraries that are loaded. That includes the Django connections that this thread already has."""
    if "sqlalchemy" in sys.modules:
        _watch_sqlalchemy()
    if "django.db" in sys.modules and (connections := django_connections()) is not None:
        _watch_django()
        for connection in connections.all(initialized_only=True):
            _wrap(connection)


@cache
def _watch_sqlalchemy() -> None:
    from sqlalchemy import Engine, event

    event.listen(Engine, "before_cursor_execute", _of_sqlalchemy)


@cache
def _watch_django() -> None:
    from django.db.backends.signals import connection_created

    connection_created.connect(_wrap)


def _wrap(connection: Any, **_: object) -> None:
    if _of_django not in connection.execute_wrappers:
        connection.execute_wrappers.insert(0, _of_django)  # an open `execute_wrapper` block removes the last one


def _of_sqlalchemy(_connection: object, _cursor: object, statement: str, *_: object) -> None:
    if (workflow := inside_workflow.get()) is not None:
        workflow.uses_database(statement)


def _of_django(execute: Callable[..., Any], sql: str, params: Any, many: bool, context: dict[str, Any]) -> Any:
    if (workflow := inside_workflow.get()) is not None:
        workflow.uses_database(sql, context["connection"])
    return execute(sql, params, many, context)
