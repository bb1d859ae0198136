"""Tells whether the calling code runs in a handler of the standard library's logging."""

import logging
import threading


def is_in_log_handler() -> bool:
    """Return whether this thread holds the lock of a handler, as it does while that emits a record."""
    loggers = [logging.root, *logging.root.manager.loggerDict.values()]
    handlers = {handler for logger in loggers for handler in getattr(logger, "handlers", ())}
    return any(_is_held(handler) for handler in handlers if handler.lock is not None)


def _is_held(handler: logging.Handler) -> bool:
    try:
        threading.Condition(handler.lock).notify()
    except RuntimeError:  # only the thread that holds a lock may notify
        return False
    return True
