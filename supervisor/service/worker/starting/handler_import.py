"""Imports the modules that SUPERVISOR_HANDLERS names.

With a package, its direct submodules are imported too. So `handlers` finds every file in that folder.
`celery:proj.celery:app` stands for the tasks of that application (`Settings.modules`).
"""

import importlib
import os
import pkgutil
import sys
import traceback
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Final

from supervisor.errors import HandlersFailed
from supervisor.service.worker.starting.preload_names import DJANGO_VARIABLE, PUT_DJANGO_FIRST

_LAUNCHER: Final = "supervisor.django.launcher"
_NOT_A_PATH: Final = "Give a module name without `.py`, such as `app.handlers` for the file app/handlers.py"


def import_handlers(modules: Iterable[str]) -> None:
    """Import *modules*; for a package, also each module directly in it whose name does not begin with an underscore.

    Raises:
        HandlersFailed: A module cannot be imported; the error has the traceback. This includes SystemExit.
    """
    for name in modules:
        with _importing(name):
            _import(name)


def failed_imports(name: str) -> Iterator[HandlersFailed]:
    """Import the module *name* as `import_handlers` does, but yield each failure and go on with the next submodule."""
    names = [name]
    for module_name in names:
        try:
            with _importing(module_name):
                module = importlib.import_module(module_name)
        except HandlersFailed as error:
            yield error
        else:
            names += _submodules(name, module) if module_name == name else ()


@contextmanager
def _importing(name: str) -> Iterator[None]:
    try:
        _adopt_django_settings()
        yield
        _adopt_django_settings()
    except BaseException as error:
        text = traceback.format_exc()
        if isinstance(error, ModuleNotFoundError) and _is_path(name, error):
            text = f"{text.rstrip()}. {_NOT_A_PATH}\n"  # on the last line, which messages quote
        elif _needs_django_setup(name, error):
            text = f"{text.rstrip().removesuffix('.')}. To set Django up, {PUT_DJANGO_FIRST}\n"
        raise HandlersFailed(name, text) from error


def _is_path(name: str, error: ModuleNotFoundError) -> bool:
    """Whether *name* itself was not found, and looks like the path of a file."""
    return name.startswith(error.name or "\0") and (name.endswith(".py") or "/" in name)


def _needs_django_setup(name: str, error: BaseException) -> bool:
    """Whether the module *name* failed because nothing before it in the list has loaded Django's apps."""
    sets_django_up = name.startswith("celery:") or name.endswith("supervisor.django.handlers")
    return type(error).__name__ == "AppRegistryNotReady" and not sets_django_up


def _import(name: str) -> None:
    if name.startswith("celery:"):
        importlib.import_module("supervisor.celery.handlers").declare(name.removeprefix("celery:"))
        return
    for submodule in _submodules(name, importlib.import_module(name)):
        importlib.import_module(submodule)


def _submodules(name: str, module: object) -> list[str]:
    submodules = pkgutil.iter_modules(getattr(module, "__path__", ()))
    return [f"{name}.{submodule.name}" for submodule in submodules if not submodule.name.startswith("_")]


def _adopt_django_settings() -> None:
    if DJANGO_VARIABLE in os.environ or _LAUNCHER in sys.modules:
        importlib.import_module(_LAUNCHER).adopt()
