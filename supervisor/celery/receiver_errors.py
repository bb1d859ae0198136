"""Makes sure that an error in a receiver of a startup or shutdown signal is logged.

Celery catches such an error, logs it and continues. Its line is lost if logging is not set up yet, as in the fork
server, or if the application's configuration has disabled Celery's loggers.
"""

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

from celery.utils.dispatch import Signal

from supervisor.core.runtime.log import get_logger

_CELERY_LOG: Final = logging.getLogger(Signal.__module__)
_unlogged_errors: Final[list[tuple[str, BaseException | None]]] = []

log = get_logger("celery")


@contextmanager
def collecting() -> Iterator[None]:
    """Keep the errors of all receivers in this block for `report`, also those of signals that Celery itself sends."""
    _CELERY_LOG.addFilter(_collect_error)
    try:
        yield
    finally:
        _CELERY_LOG.removeFilter(_collect_error)


def _collect_error(record: logging.LogRecord) -> bool:
    if record.exc_info:
        _unlogged_errors.append((record.getMessage(), record.exc_info[1]))
    return True


def send(signal: Any, **arguments: Any) -> None:
    """Send *signal*, and log the errors that Celery cannot log."""
    for receiver, response in signal.send(**arguments):
        if isinstance(response, Exception) and not _CELERY_LOG.isEnabledFor(logging.ERROR):
            failure = f"Signal handler {receiver!r} raised: {response!r}", response
            if _collect_error in _CELERY_LOG.filters:
                _unlogged_errors.append(failure)
            else:
                _log(*failure)


def report() -> None:
    """Log the collected errors. This process must have set up its log."""
    while _unlogged_errors:
        _log(*_unlogged_errors.pop(0))


def _log(reason: str, error: BaseException | None) -> None:
    log.error("celery.receiver_failed", reason=reason, did="continuing, as Celery does", exc_info=error)
