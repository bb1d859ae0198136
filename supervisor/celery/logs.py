"""Sends Celery's logging signals, and redirects `print` as a Celery worker does.

If the application has a receiver of a logging signal, Celery's own code sets logging up. Its handlers for stderr then
become part of the supervisor's log (runtime/application_log.py), with the filters and formats that receivers gave them.

Always true: without such a receiver, no handler is added or removed.
"""

import logging
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, redirect_stderr, redirect_stdout
from typing import Any, Final, TextIO, cast

from celery import current_task, signals
from celery.app.log import TaskFormatter
from celery.utils.log import ColorFormatter

from supervisor.celery import internals, removed_log_handlers
from supervisor.core.runtime.application_log import adopt_logger, quiet_http_clients

_SIGNALS: Final = (signals.setup_logging, signals.after_setup_logger, signals.after_setup_task_logger)


@contextmanager
def set_up(app: Any, log_level: str) -> Iterator[None]:
    """Set logging up at the start of the block. The application may add handlers until its end."""
    root = logging.getLogger()
    task_logger = logging.getLogger("celery.task")
    level = log_level.upper()
    if not (tracer_log := logging.getLogger("celery.app.trace")).level:
        tracer_log.setLevel(logging.WARNING)  # Celery's default; below it, each result would be logged
    if not any(signal.receivers for signal in _SIGNALS):
        yield
        if task_logger.handlers and not task_logger.level:
            task_logger.setLevel(level)
        return
    earlier_formatters = [handler.formatter for handler in (*root.handlers, *task_logger.handlers)]
    if not signals.setup_logging.receivers:  # otherwise Celery leaves the handlers to that receiver
        removed_log_handlers.snapshot_handlers()
        quiet_http_clients(getattr(logging, level))
    app.log.setup(level, colorize=False, hostname=internals.hostname())
    yield
    adopt_logger(task_logger)
    for logger in (root, task_logger):
        for handler in list(logger.handlers):
            if type(handler) is logging.StreamHandler and handler.formatter not in earlier_formatters:
                _choose_format(logger, handler)


def _choose_format(logger: logging.Logger, handler: logging.Handler) -> None:
    """Keep a format that the application has chosen. Celery's default gives way to structured lines."""
    formatter = handler.formatter
    if type(formatter) in (ColorFormatter, TaskFormatter) and internals.has_default_format(formatter):
        handler.setFormatter(None)
        logger.removeHandler(handler)
        logger.addHandler(handler)  # a line is written once, by the first handler that takes it
    elif type(formatter) is logging.Formatter:
        handler.setFormatter(_ApplicationFormatter(formatter))


class _ApplicationFormatter(logging.Formatter):
    """The supervisor's log would replace a plain Formatter with its own layout."""

    def __init__(self, formatter: logging.Formatter) -> None:
        super().__init__()
        self._formatter = formatter

    def format(self, record: logging.LogRecord) -> str:
        return self._formatter.format(record)


@contextmanager
def redirecting_print(app: Any, *, only_in_tasks: bool) -> Iterator[None]:
    """Log what is written to stdout and stderr. With *only_in_tasks*, native handlers keep the real streams."""
    out, err = sys.stdout, sys.stderr
    with ExitStack() as stack:
        if app.conf.worker_redirect_stdouts and not signals.setup_logging.receivers:
            app.log.redirect_stdouts(app.conf.worker_redirect_stdouts_level)
            stack.enter_context(redirect_stdout(cast("TextIO", _RedirectedStream(sys.stdout, out, only_in_tasks))))
            stack.enter_context(redirect_stderr(cast("TextIO", _RedirectedStream(sys.stderr, err, only_in_tasks))))
        yield


class _RedirectedStream:
    """Celery's *proxy* for a *real* stream. What the proxy lacks, such as `fileno` and `buffer`, is the real one's."""

    def __init__(self, proxy: TextIO, real: TextIO, only_in_tasks: bool) -> None:
        self._proxy, self._real, self._only_in_tasks = proxy, real, only_in_tasks

    def __getattr__(self, name: str) -> Any:
        is_redirected = hasattr(self._proxy, name) and (not self._only_in_tasks or current_task)
        return getattr(self._proxy if is_redirected else self._real, name)
