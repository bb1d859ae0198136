"""The template: it imports the service, does what every command would do with the same result, and then forks."""

import contextlib
import gc
import importlib
import socket
import sys
from pathlib import Path
from typing import Final

from tests.support.warm import LEAN, ROOT, forks

_NOT_IMPORTED: Final = ("__main__", "preload", "django", "pytest", "pydantic_ai", "sqlalchemy")
"""Names of modules and packages that do something at their import, or bring much that the service never needs."""
_NOT_IN_LEAN: Final = ("asyncpg", "brokers", "dashboard", "demo", "doctor", "mcp", "sentry", "testing")
_IMPORTED_LATE: Final = ("encodings.ascii", "multiprocessing.popen_forkserver", "typer._click.decorators")
"""What libraries import only when it is first used."""
_DASHBOARD_IMPORTS_LATE: Final = (
    "anyio._backends._asyncio",
    "uvicorn.protocols.http.auto",
    "uvicorn.protocols.websockets.auto",
)


def _serve(number: int, lean: bool) -> None:
    """Import the service; then fork commands."""
    gc.disable()
    supervisor = importlib.import_module("supervisor")
    left_out = {*_NOT_IMPORTED, *(_NOT_IN_LEAN if lean else ())}
    for path in sorted(Path(supervisor.__path__[0]).rglob("*.py")):
        names = path.relative_to(supervisor.__path__[0]).with_suffix("").parts
        if not left_out.intersection(names):
            with contextlib.suppress(ImportError):  # a library that is not installed here
                importlib.import_module(".".join(["supervisor", *names]).removesuffix(".__init__"))
    if Path.cwd() == ROOT:
        _prepare()
        if not lean:
            _prepare_dashboard()
    gc.freeze()  # no fork has to look through all that again
    gc.enable()
    with contextlib.suppress(ConnectionError):  # the caller was interrupted, and has dropped this template
        forks.serve(socket.socket(fileno=number))


def _prepare() -> None:
    """Do once what each command would do anew with the same result: a third of the start of a service."""
    from pydantic_settings import EnvSettingsSource
    from typer import main as typer_main

    from supervisor.core.db import statements
    from supervisor.core.db.schema import migrate
    from supervisor.settings import Settings
    from supervisor.tools.cli.app import app

    for name in _IMPORTED_LATE:
        with contextlib.suppress(ModuleNotFoundError):  # not in every release of its library
            importlib.import_module(name)
    build, built = typer_main.get_command, typer_main.get_command(app)
    typer_main.get_command = lambda wanted: built if wanted is app else build(wanted)
    groups = [built]
    for group in groups:
        groups += getattr(group, "commands", {}).values()
        for parameter in group.params:
            if hasattr(parameter, "get_runtime_param"):  # newer releases of typer
                parameter.get_runtime_param()  # the parameter keeps it
    look = EnvSettingsSource._field_is_complex
    source = EnvSettingsSource(Settings)
    seen = {id(field): look(source, field) for field in Settings.model_fields.values()}
    EnvSettingsSource._field_is_complex = lambda self, field: seen.get(id(field)) or look(self, field)
    migrate.functions_digest(statements.DEFAULT_SCHEMA)  # it keeps the rendered texts
    statements.preload()
    for name in statements.texts():
        statements.statement(name, statements.DEFAULT_SCHEMA)


def _prepare_dashboard() -> None:
    from supervisor.dashboard.render import environment

    for name in _DASHBOARD_IMPORTS_LATE:
        importlib.import_module(name)
    for name in environment().list_templates():
        environment().get_template(name)


if __name__ == "__main__":
    _serve(int(sys.argv[1]), sys.argv[2] == LEAN)
