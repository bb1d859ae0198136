"""Imports the modules that SUPERVISOR_HANDLERS names.

With a package, its direct submodules are imported too. So `handlers` finds every file in that folder.
`celery:proj.celery:app` stands for the tasks of that application (`Settings.modules`).
"""

import importlib
import pkgutil
import traceback
from collections.abc import Iterable

from supervisor.errors import HandlersFailed


def import_handlers(modules: Iterable[str]) -> None:
    """Import *modules*; for a package, also each module directly in it whose name does not begin with an underscore.

    Raises:
        HandlersFailed: A module cannot be imported; the error has the traceback. This includes SystemExit.
    """
    for name in modules:
        try:
            if name.startswith("celery:"):
                importlib.import_module("supervisor.celery.handlers").declare(name.removeprefix("celery:"))
                continue
            module = importlib.import_module(name)
            for found in pkgutil.iter_modules(getattr(module, "__path__", ())):
                if not found.name.startswith("_"):
                    importlib.import_module(f"{name}.{found.name}")
        except BaseException as error:
            raise HandlersFailed(name, traceback.format_exc()) from error
