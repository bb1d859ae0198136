"""Imports the modules that SUPERVISOR_HANDLERS names.

With a package, its direct submodules are imported too. So `handlers` finds every file in that folder.
`celery:proj.celery:app` stands for the tasks of that application (`Settings.modules`).
"""

import importlib
import os
import pkgutil
import sys
import traceback
from collections.abc import Iterable
from typing import Final

from supervisor.errors import HandlersFailed
from supervisor.worker.starting.preload_names import DJANGO_VARIABLE

_LAUNCHER: Final = "supervisor.django.launcher"
_NOT_A_PATH: Final = "Give a module name without `.py`, such as `app.handlers` for the file app/handlers.py"


def import_handlers(modules: Iterable[str]) -> None:
    """Import *modules*; for a package, also each module directly in it whose name does not begin with an underscore.

    Raises:
        HandlersFailed: A module cannot be imported; the error has the traceback. This includes SystemExit.
    """
    for name in modules:
        try:
            _adopt_django_settings()
            _import(name)
            _adopt_django_settings()
        except BaseException as error:
            text = traceback.format_exc()
            if isinstance(error, ModuleNotFoundError) and _is_path(name, error):
                text = f"{text.rstrip()}. {_NOT_A_PATH}\n"  # on the last line, which messages quote
            raise HandlersFailed(name, text) from error


def _is_path(name: str, error: ModuleNotFoundError) -> bool:
    """Whether *name* itself was not found, and looks like the path of a file."""
    return name.startswith(error.name or "\0") and (name.endswith(".py") or "/" in name)


def _import(name: str) -> None:
    if name.startswith("celery:"):
        importlib.import_module("supervisor.celery.handlers").declare(name.removeprefix("celery:"))
        return
    module = importlib.import_module(name)
    for found in pkgutil.iter_modules(getattr(module, "__path__", ())):
        if not found.name.startswith("_"):
            importlib.import_module(f"{name}.{found.name}")


def _adopt_django_settings() -> None:
    if DJANGO_VARIABLE in os.environ or _LAUNCHER in sys.modules:
        importlib.import_module(_LAUNCHER).adopt()
