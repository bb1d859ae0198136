"""Sets Django up in the processes that a job starts with `multiprocessing`, unless they are forks, which inherit it.

Always true: the process gets the worker's settings, but no connection pool. If the setup fails, the process goes on,
because its function may not need Django.

Elsewhere: how a call gets into the process (core/runtime/new_processes.py); forks (connections.py).
"""

import importlib
import os
import sys
from functools import partial
from typing import Any, Final

from supervisor.core.runtime import new_processes
from supervisor.core.runtime.log import get_logger
from supervisor.service.worker.frameworks.connections import close_all_connections, close_pools, forget_pools

_LAUNCHER: Final = "supervisor.django.launcher"


def calls_to_set_up(_method: str) -> list[partial[Any]]:
    """The calls that set Django up in a new process as it is in this one."""
    if (registry := sys.modules.get("django.apps.registry")) is None or not registry.apps.ready:
        return []
    module = sys.modules["django.conf"].settings.SETTINGS_MODULE
    launched = getattr(sys.modules.get(_LAUNCHER), "adopted", None)
    if module is None and launched is None:  # a module calls `settings.configure`, which fails if that has been done
        return []
    return [new_processes.IMPORT_PACKAGE, partial(_set_up, module, launched)]


def _set_up(module: str | None, launched: str | None) -> None:
    import django

    try:
        if module is not None:
            os.environ["DJANGO_SETTINGS_MODULE"] = module
        if launched is None:
            django.setup()
        else:
            importlib.import_module(_LAUNCHER).set_up_as(launched)
        close_all_connections()
        close_pools()
        forget_pools()
    except Exception as error:
        get_logger("worker").warning(
            "django.not_set_up",
            reason=f"django.setup() has failed in a process that a job has started: {error!r}",
            did="the process runs, but may be unable to use Django",
            remedy="make the settings and each app's ready() work in any number of processes",
        )
    new_processes.prepare_with(calls_to_set_up)
