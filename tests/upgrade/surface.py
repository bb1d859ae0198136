"""Prints the public surface of this tree, one item in each line: `python -m tests.upgrade.surface CONNINFO`.

    py supervisor.Job.step(name)      a name, a member or a parameter; `(name?)` says that it is optional too
    cli supervisor jobs retry --kind  a command, an option or an argument
    env SUPERVISOR_LOG_FORMAT=json    a setting, or a word that it accepts
    sql function signal(p_name)       a function with its first parameters; `sql jobs.id` is a column
    metric supervisor_jobs_total

It configures Django, so it needs a process of its own.

Elsewhere: the items of the last release (surface.txt), and the comparison (test_surface.py).
"""

import importlib
import inspect
import re
import sys
from collections.abc import Iterator
from typing import Any, Literal, get_args, get_origin

import django
import psycopg
from django.conf import settings as django_settings

from manual.pages import ROOT
from manual.reference.commands import commands
from manual.reference.python import _TYPES
from supervisor.core import patches
from supervisor.settings import Settings

_MODULES = {
    "supervisor",
    "supervisor.testing.pytest",
    *(f"supervisor.{file.stem}" for file in (ROOT / "pg_supervisor").glob("[a-z]*.py")),
}
_STARS = {inspect.Parameter.VAR_POSITIONAL: "*", inspect.Parameter.VAR_KEYWORD: "**"}
_FUNCTIONS = "select proname, proargnames[:pronargs] from pg_proc where pronamespace = 'supervisor'::regnamespace"
_COLUMNS = """
select table_name, column_name from information_schema.columns
 where table_schema = 'supervisor' and table_name in ('jobs', 'schedule')
"""


def python() -> Iterator[str]:
    django_settings.configure(INSTALLED_APPS=["django_tasks"] if django.VERSION < (6,) else [])
    django.setup()
    for name in _MODULES:
        module = importlib.import_module(name)
        yield f"py {name}"
        if importlib.import_module(f"pg_{name}") is module:
            yield f"py import pg_{name}"
        for member in getattr(module, "__all__", None) or _without_private(vars(module)):
            yield from _object(f"py {name}.{member}", getattr(module, member))
    for name, types in _TYPES.items():
        for member in types.split():
            yield from _object(
                f"py type {member}", getattr(importlib.import_module(f"supervisor.{name}"), member, None)
            )


def _object(item: str, value: Any) -> Iterator[str]:
    yield item
    yield from _parameters(item, value)
    if inspect.isclass(value):
        ours = [base for base in value.__mro__ if base.__module__.startswith("supervisor.")]
        for name in _without_private({one for base in ours for one in (*vars(base), *inspect.get_annotations(base))}):
            yield f"{item}.{name}"
            yield from _parameters(f"{item}.{name}", getattr(value, name, None))


def _parameters(item: str, value: Any) -> Iterator[str]:
    try:
        parameters = inspect.signature(value).parameters
    except TypeError, ValueError:  # it is not callable, or is built in
        return
    for name in _without_private(parameters.keys() - {"self", "cls"}):
        stars = _STARS.get(parameters[name].kind, "")
        yield f"{item}({stars}{name})"
        if stars or parameters[name].default is not inspect.Parameter.empty:
            yield f"{item}({stars}{name}?)"


def _without_private(names: Any) -> list[str]:
    return [name for name in names if not name.startswith(("_", "model_"))]


def command_line() -> Iterator[str]:
    for words, command in commands().items():
        yield f"cli {words}"
        for one in command.params:
            names = [*one.opts, *one.secondary_opts] if one.param_type_name == "option" else [one.name.upper()]
            yield from (f"cli {words} {name}" for name in names)


def settings() -> Iterator[str]:
    words = {"patches_off": ["all", *patches.declared()]}
    for name, field in Settings.model_fields.items():
        item = f"env SUPERVISOR_{name.removesuffix('_').upper()}"
        choices = get_args(field.annotation) if get_origin(field.annotation) is Literal else ()
        yield from (item, *(f"{item}={word}" for word in words.get(name, choices)))


def sql(conninfo: str) -> Iterator[str]:
    with psycopg.connect(conninfo) as conn:
        for function, names in conn.execute(_FUNCTIONS).fetchall():
            for count in range(len(names or ()) + 1):  # a later release may add parameters at the end
                yield f"sql function {function}({', '.join((names or [])[:count])})"
        yield from (f"sql {table}.{column}" for table, column in conn.execute(_COLUMNS))


def metrics() -> Iterator[str]:
    """The page is generated from the metrics, and another test keeps it current."""
    return (f"metric {name}" for name in re.findall(r"\bsupervisor_\w+", (ROOT / "docs/metrics.md").read_text()))


if __name__ == "__main__":
    print(*sorted({*python(), *command_line(), *settings(), *sql(sys.argv[1]), *metrics()}), sep="\n")
