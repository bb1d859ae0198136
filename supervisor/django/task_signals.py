"""Sends the signals of an async task, without Django's thread for async code if no receiver needs it.

Django connects synchronous receivers that log each task. `Signal.asend` would run them in the one thread that all async
jobs share, so a slow call of any job would delay every async task.

Always true: the project's synchronous receivers run in that thread. So do Django's, unless their record meets only
the logging code of Python, Django and this package. Other code might block, or use the ORM or `async_to_sync`.

Elsewhere: which signals exist (backport.py); that thread (worker/running/django_thread.py).
"""

from __future__ import annotations

import io
import logging
import sys
from collections.abc import Callable
from logging.handlers import RotatingFileHandler, TimedRotatingFileHandler, WatchedFileHandler
from typing import Any, Final

from django.conf import settings
from django.dispatch import Signal
from django.utils.log import AdminEmailHandler, RequireDebugFalse, RequireDebugTrue, ServerFormatter

from supervisor.django import backport
from supervisor.django.interface import TaskResult, TaskResultStatus
from supervisor.django.rejections import lower_level
from supervisor.patches.django_internals import receivers_of
from supervisor.runtime.application_log import BridgeHandler

_LOGGER_BY_MODULE: Final = {"django.tasks.signals": "django.tasks", "django_tasks.signals": "django_tasks"}
_STREAM_HANDLERS: Final = (
    logging.StreamHandler,
    logging.FileHandler,
    WatchedFileHandler,
    RotatingFileHandler,
    TimedRotatingFileHandler,
)
_FILTERS: Final = (logging.Filter, RequireDebugFalse, RequireDebugTrue)
_FORMATTERS: Final = (type(None), logging.Formatter, ServerFormatter)


async def asend(name: str, sender: type, result: TaskResult[..., Any]) -> None:
    """Send the signals of this *name*."""
    level = logging.ERROR if result.status == TaskResultStatus.FAILED else logging.INFO
    for signal in backport.signals(name):
        receivers = receivers_of(signal, sender)
        if receivers is None or not all(_only_logs(receiver, level) for receiver in receivers[0]):
            await signal.asend(sender, task_result=result)
            continue
        sync_receivers, async_receivers = receivers
        for receiver in sync_receivers:
            receiver(signal=signal, sender=sender, task_result=result)
        if async_receivers:
            await _relay(signal, async_receivers).asend(sender, task_result=result)


def _only_logs(receiver: Callable[..., Any], level: int) -> bool:
    """Whether *receiver* is Django's, and its record of this *level* goes only to handlers that need no thread."""
    if (name := _LOGGER_BY_MODULE.get(getattr(receiver, "__module__", ""))) is None:
        return False
    logger = logging.getLogger(name)
    if not logger.isEnabledFor(level):
        return True
    is_standard = (
        type(logger) is logging.Logger
        and logger.callHandlers.__module__ == "logging"  # error trackers replace it
        and logging.getLogRecordFactory() is logging.LogRecord
        and all(type(log_filter) in _FILTERS or log_filter is lower_level for log_filter in logger.filters)
    )
    return is_standard and all(_needs_no_thread(handler, level) for handler in _handlers_of(logger))


def _handlers_of(logger: logging.Logger) -> list[logging.Handler]:
    inherited = _handlers_of(logger.parent) if logger.propagate and logger.parent is not None else []
    return [*logger.handlers, *inherited]


def _needs_no_thread(handler: logging.Handler, level: int) -> bool:
    # At any level of the handler, the bridge may use its formatter, and the filters behind its queue.
    if type(handler.formatter) not in _FORMATTERS or getattr(handler, "listener", None) is not None:
        return False
    if handler.level > level:
        return True
    if not all(type(log_filter) in _FILTERS for log_filter in handler.filters):
        return False
    if type(handler) is BridgeHandler:
        return all(_needs_no_thread(terminal, level) for terminal in handler.terminals)
    if type(handler) in _STREAM_HANDLERS:
        stream = getattr(handler, "stream", None)
        is_plain = type(stream) is io.TextIOWrapper or stream in (None, sys.stdout, sys.stderr)
        return is_plain and not (getattr(handler, "rotator", None) or getattr(handler, "namer", None))
    return type(handler) is logging.NullHandler or (type(handler) is AdminEmailHandler and not settings.ADMINS)


def _relay(signal: Signal, async_receivers: list[Callable[..., Any]]) -> Signal:
    """A signal with only these receivers of *signal*. The releases of Django run async receivers differently."""

    def forwarding_to(receiver: Callable[..., Any]) -> Callable[..., Any]:
        async def forward(**arguments: Any) -> Any:
            return await receiver(**{**arguments, "signal": signal})

        return forward

    relay = Signal()
    for receiver in async_receivers:
        relay.connect(forwarding_to(receiver), weak=False)
    return relay
