"""Sends the signals of an async task, without Django's thread for async code if no receiver needs it.

Django connects synchronous receivers that log each task. `Signal.asend` would run them in the one thread that all async
jobs share, so a slow call of any job would delay every async task.

Always true: the project's synchronous receivers run in that thread. So do Django's, if a handler of their log might use
the network or the ORM.

Elsewhere: which signals exist (backport.py); that thread (worker/running/django_thread.py).
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from logging.handlers import QueueHandler
from typing import Any, Final

from django.conf import settings
from django.core.exceptions import SynchronousOnlyOperation
from django.dispatch import Signal
from django.utils.log import AdminEmailHandler

from supervisor.django import backport
from supervisor.django.interface import TaskResult, TaskResultStatus
from supervisor.patches.django_internals import receivers_of
from supervisor.runtime.application_log import BridgeHandler

_LOGGER_BY_MODULE: Final = {"django.tasks.signals": "django.tasks", "django_tasks.signals": "django_tasks"}
_LOCAL_HANDLERS: Final = (logging.StreamHandler, logging.NullHandler, QueueHandler, BridgeHandler)


async def asend(name: str, sender: type, result: TaskResult[..., Any]) -> None:
    """Send the signals of this *name*."""
    level = logging.ERROR if result.status == TaskResultStatus.FAILED else logging.INFO
    for signal in backport.signals(name):
        receivers = receivers_of(signal, sender)
        if receivers is None or not all(_only_logs(receiver, level) for receiver in receivers[0]):
            await signal.asend(sender, task_result=result)
            continue
        sync_receivers, async_receivers = receivers
        try:
            for receiver in sync_receivers:
                receiver(signal=signal, sender=sender, task_result=result)
        except SynchronousOnlyOperation:  # a filter of the log uses the ORM
            await signal.asend(sender, task_result=result)
        else:
            if async_receivers:
                await _relay(signal, async_receivers).asend(sender, task_result=result)


def _only_logs(receiver: Callable[..., Any], level: int) -> bool:
    """Whether *receiver* is Django's, and its record of this *level* goes only to handlers that need no thread."""
    if (name := _LOGGER_BY_MODULE.get(getattr(receiver, "__module__", ""))) is None:
        return False
    logger: logging.Logger | None = logging.getLogger(name)
    if logger is not None and not logger.isEnabledFor(level):
        return True
    while logger is not None:
        if not all(handler.level > level or _is_local(handler) for handler in logger.handlers):
            return False
        logger = logger.parent if logger.propagate else None
    return True


def _is_local(handler: logging.Handler) -> bool:
    return isinstance(handler, _LOCAL_HANDLERS) or (type(handler) is AdminEmailHandler and not settings.ADMINS)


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
