"""Keeps a rejected task out of the error log.

Django's receiver of `task_finished` logs each failed task as an error, and its default logging mails errors to ADMINS.
`Reject` is an expected outcome, so a logging filter turns that one record into information.
"""

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

from supervisor.core.model.outcome import Reject, decisive_error

_LOGGERS: Final = ("django.tasks", "django_tasks")
_is_rejection: Final = ContextVar("is_rejection", default=False)


@contextmanager
def quiet_if_rejected(error: BaseException) -> Iterator[None]:
    """If *error* rejects the task, Django does not log it as an error in this block."""
    for name in _LOGGERS:
        logging.getLogger(name).addFilter(lower_level)  # does nothing if the logger has the filter
    token = _is_rejection.set(isinstance(decisive_error(error), Reject))
    try:
        yield
    finally:
        _is_rejection.reset(token)


def lower_level(record: logging.LogRecord) -> bool:
    """The filter of Django's task log."""
    if not _is_rejection.get():
        return True
    record.levelno, record.levelname, record.exc_info = logging.INFO, "INFO", None
    return logging.getLogger(record.name).isEnabledFor(logging.INFO)
