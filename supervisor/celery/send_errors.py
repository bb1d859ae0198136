"""The error of a caller that cannot reach the database.

Celery tells callers to catch kombu's OperationalError. Callers also catch the error of their database library. So the
error is an instance of both classes.

Always true: kombu sends a task again only if the first attempt certainly has not reached the database. An error inside
a transaction keeps its class, because the caller must roll back and cannot just carry on without the task.
"""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from typing import Any

from kombu.exceptions import OperationalError

from supervisor.errors import DatabaseUnavailable, SchemaMissing


class NotSent(Exception):
    """A base of the errors after which kombu may publish again, as `task_publish_retry` says."""


@contextmanager
def as_kombu_errors(*, in_transaction: bool, may_retry: bool = False) -> Iterator[None]:
    """Raise the database errors of this block as kombu's OperationalError too."""
    try:
        yield
    except Exception as error:
        if in_transaction or isinstance(error, OperationalError) or not _is_database_error(error):
            raise
        # Django wraps the driver's error.
        raise as_kombu_error(error, may_retry=may_retry) from (error.__cause__ or error)


def as_kombu_error(error: Exception, *, may_retry: bool) -> Exception:
    """A copy of *error* that is also kombu's OperationalError."""
    original = getattr(error, "_original", error)
    return _combined(original, may_retry and not getattr(original, "unsure", True))


def _is_database_error(error: Exception) -> bool:
    library_errors = [sys.modules[name].Error for name in ("psycopg", "django.db") if name in sys.modules]
    return isinstance(error, (DatabaseUnavailable, SchemaMissing, *library_errors))


def _combined(error: Exception, may_retry: bool = False) -> Exception:
    original: type = type(error)
    combined_error: Exception = Exception.__new__(_combined_class(original, may_retry))
    combined_error.args = error.args
    vars(combined_error).update(vars(error), _original=error)
    return combined_error


@cache
def _combined_class(original: type, may_retry: bool) -> Any:
    """It has the name of kombu's class, so a result backend that stores the name gives that class back."""
    members = {"__module__": OperationalError.__module__, "__reduce__": lambda self: (_combined, (self._original,))}
    return type("OperationalError", (original, OperationalError, *([NotSent] if may_retry else [])), members)
