"""Serves code that imports the package django-tasks on Django 6, as Wagtail does.

That package has signals and exceptions of its own, beside those of `django.tasks`.

Always true: the package is never imported here. Code that has not imported it cannot listen to it, or catch its errors.
"""

from __future__ import annotations

import sys
from functools import cache
from typing import Any, Final

from supervisor.django import interface

_THEIR_NAMES: Final = {"InvalidTask": "InvalidTaskError"}


def signals(name: str) -> list[Any]:
    """The signals of this *name*, such as task_started."""
    ours = getattr(interface, name)
    theirs = getattr(sys.modules.get("django_tasks.signals"), name, ours)
    return [ours] if theirs is ours else [ours, theirs]


def send(name: str, sender: type, result: interface.TaskResult[..., Any]) -> None:
    """Send the signals of this *name*."""
    for signal in signals(name):
        signal.send(sender, task_result=result)


async def asend(name: str, sender: type, result: interface.TaskResult[..., Any]) -> None:
    """Do what `send` does, in async code."""
    for signal in signals(name):
        await signal.asend(sender, task_result=result)


def error(ours: type[Exception], *args: object) -> Exception:
    """An exception of the class *ours*, which is also one of the same class of the package."""
    name = _THEIR_NAMES.get(ours.__name__, ours.__name__)
    theirs = getattr(sys.modules.get("django_tasks.exceptions"), name, ours)
    classes: Any = (ours, theirs)
    return ours(*args) if theirs is ours else _both(*classes)(*args)


@cache
def _both(ours: Any, theirs: Any) -> type[Exception]:
    members = {"__module__": ours.__module__, "__reduce__": lambda made: (error, (ours, *made.args))}
    return type(ours.__name__, (ours, theirs), members)
