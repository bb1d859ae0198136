"""Warns of the application's log handlers that Celery removes when it sets logging up (logs.py)."""

import logging
import sys
from typing import Final

from supervisor.core.runtime.log import get_logger

_LOGGERS: Final = ("root", "celery", "celery.task", "celery.redirected")  # each parent before its children
_original_handlers: Final[list[tuple[logging.Logger, logging.Handler]]] = []

log = get_logger("celery")


def snapshot_handlers() -> None:
    """Note which handlers get the lines of each logger. Call this before Celery sets logging up."""
    for logger in map(logging.getLogger, _LOGGERS):
        _original_handlers.extend(
            (logger, handler) for handler in _effective_handlers(logger) if _has_own_destination(handler)
        )


def warn() -> None:
    """Name the handlers that no longer get any lines."""
    in_use = {handler for logger, handler in _original_handlers if _reaches(logger, handler)}
    if removed := {handler for _, handler in _original_handlers} - in_use:
        log.warning(
            "celery.log_handlers_removed",
            handlers=sorted(map(repr, removed)),
            reason="the application connects a logging signal, so Celery has replaced its log handlers",
            remedy="to keep them, set `worker_hijack_root_logger = False`",
        )


def _effective_handlers(logger: logging.Logger) -> list[logging.Handler]:
    return logger.handlers + (_effective_handlers(logger.parent) if logger.propagate and logger.parent else [])


def _reaches(logger: logging.Logger, handler: logging.Handler) -> bool:
    """A receiver may have added a new handler for the same destination."""
    return _destination(handler) in map(_destination, _effective_handlers(logger))


def _destination(handler: logging.Handler) -> object:
    return handler.baseFilename if isinstance(handler, logging.FileHandler) else type(handler)


def _has_own_destination(handler: logging.Handler) -> bool:
    """Lines for stdout and stderr are in the supervisor's log anyway."""
    is_console = getattr(handler, "stream", None) in (sys.stdout, sys.stderr)
    return not is_console and not isinstance(handler, logging.NullHandler)
