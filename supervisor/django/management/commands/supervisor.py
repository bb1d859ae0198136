"""`manage.py supervisor ...`: every command of `supervisor`, with Django set up.

    manage.py supervisor run       runs the handlers and tasks of all installed apps
    manage.py supervisor status    and so on: docs/debugging.md

If SUPERVISOR_DATABASE_URL is not set, the database is the project's own, or the one of `--database ALIAS`. If
SUPERVISOR_HANDLERS is not set, the handlers are in the `tasks` modules of the installed apps.

In a project with several queues, `status`, `check` and `doctor` work on all of them, unless `--database` chooses one.

Elsewhere: the commands (cli/); finding handlers (django/discovery.py).
"""

import argparse
import json
import os
import subprocess
import sys
from typing import Any

from django.core.management.base import BaseCommand, CommandError
from django.db import DEFAULT_DB_ALIAS, connections

from supervisor.adapters.django import address
from supervisor.cli import env_files
from supervisor.cli.app import main, run
from supervisor.cli.common import before_leaving
from supervisor.cli.error_report import report, say
from supervisor.django import launcher
from supervisor.django.aliases import SHARING_REMEDY, queues, sharing
from supervisor.django.checks import check_address
from supervisor.django.database import (
    NAME_VARIABLE,
    belongs,
    database_name,
    has_tenant_databases,
    queue_alias,
    worker_database,
)
from supervisor.django.embedded import SERVER
from supervisor.django.settings import exported, names_database
from supervisor.errors import SettingsInvalid
from supervisor.runtime import exit_codes
from supervisor.runtime.address_setting import note_copied_from
from supervisor.worker.starting.preload_names import DJANGO_VARIABLE

_OF_DJANGO = ("--settings", "--pythonpath")
_DATABASES = "Django's DATABASES"
_ON_ALL = ("status", "check", "doctor")
_ON_ONE = ("migrate", "dashboard")
_LISTEN = "SUPERVISOR_LISTEN_DATABASE_URL"
_IMPORTING = frozenset({"run", "check", "doctor", "dashboard", "mcp", "correct", "retry"})
"""The commands that may import the handlers in another process."""
_CHANGED = (
    DJANGO_VARIABLE,
    NAME_VARIABLE,
    "SUPERVISOR_DATABASE_URL",
    "SUPERVISOR_DATABASES",
    _LISTEN,
    "SUPERVISOR_LISTEN_DATABASES",
)


class Command(BaseCommand):
    """Runs a command of pg-supervisor."""

    help = "Run a supervisor, or any other command of `supervisor`: manage.py supervisor --help"
    requires_system_checks = ()

    def run_from_argv(self, argv: list[str]) -> None:
        """Pass the words of the command line on as they are: the options are not Django's."""
        words = without_django(argv[2:])
        start_again_with_env_files(words)
        pass_settings_on(words)
        try:
            words = choose_database(words)
        except CommandError as error:
            self.stderr.write(str(error))
            sys.exit(exit_codes.USAGE)
        if words[:1] in (["run"], ["doctor"]):
            for problem in check_address():
                if not problem.is_silenced():
                    self.stderr.write(str(problem))
        choose_all(words)
        prepare()
        before_leaving.add(SERVER.stop)  # if settings.py has started it
        main(words, f"{os.path.basename(argv[0])} {argv[1]}")

    def add_arguments(self, parser: argparse.ArgumentParser) -> None:
        """Take any words, for call_command("supervisor", "status", "--json")."""
        parser.add_argument("words", nargs=argparse.REMAINDER)

    def handle(self, *args: Any, **options: Any) -> None:
        """Run the command of call_command in this process."""
        before = {name: os.environ.get(name) for name in _CHANGED}
        try:
            words = [*args, *options["words"]]
            pass_settings_on(words)
            words = choose_database(words)
            choose_all(words)
            prepare()
            code = run(words, "manage.py supervisor")
        finally:  # the next call may be for another database, and this process is no worker
            note_copied_from(None)
            for name, value in before.items():
                os.environ.pop(name, None) if value is None else os.environ.update({name: value})
        if code:
            raise CommandError(f"supervisor ended with code {code}", returncode=code)


def start_again_with_env_files(words: list[str]) -> None:
    """If --env-file adds variables, start manage.py again with them: settings.py has been read without them."""
    parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
    parser.add_argument(env_files.OPTION, action="append", nargs="?", default=[])
    paths = filter(None, parser.parse_known_args(words)[0].env_file)
    environment = {name: value for name, value in os.environ.items() if name not in exported}
    try:
        added, _ = env_files.read(paths, environment)
    except SettingsInvalid as error:
        sys.exit(report(error))
    if not added:
        return
    sys.stdout.flush()
    again = [sys.executable, *sys.orig_argv[1:]]
    if sys.platform == "win32":  # its exec does not wait for the program
        sys.exit(subprocess.call(again, env=environment | added))
    os.execve(sys.executable, again, environment | added)  # noqa: S606 - it starts only itself


def choose_database(words: list[str]) -> list[str]:
    """Let `--database ALIAS` choose one of the project's databases. Return the other *words*. Raises CommandError."""
    parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
    parser.add_argument("--database", nargs="?", const="")
    given, others = parser.parse_known_args(words)
    if given.database is None:
        return words
    if given.database not in connections or not belongs(given.database):
        known = ", ".join(filter(belongs, connections)) or "none"
        raise CommandError(f"--database {given.database!r} is not a database with a queue. Choose from: {known}")
    if given.database != DEFAULT_DB_ALIAS and (problem := sharing(given.database)):
        raise CommandError(f"--database {given.database}: {problem}. {SHARING_REMEDY}.")
    os.environ[NAME_VARIABLE] = database_name(given.database)
    if names_database() and (difference := check_address()):
        raise CommandError(f"--database {given.database}: {difference[0].msg} {difference[0].hint}")
    return others


def choose_all(words: list[str]) -> None:
    """If nothing chooses a database, let the command of *words* work on all queues, or say which it leaves out."""
    command, options = next(iter(words), None), {word.partition("=")[0] for word in words}
    if command not in _ON_ALL + _ON_ONE or options & {"--database-url", "--help", "-h"} or worker_database():
        return
    if len(found := queues()) < 2:
        return
    usual, *others = found
    # Scripts of other projects read the document of one database.
    keeps_form = "--json" in options and not has_tenant_databases()
    if command in _ON_ONE or keeps_form or names_database() or f"{_LISTEN}_FILE" in os.environ:
        if not any(f"SUPERVISOR_DATABASES{end}" in os.environ for end in ("", "_FILE")):
            say(f"this command skips the queues in {', '.join(others)}: choose one with --database ALIAS")
        return
    os.environ["SUPERVISOR_DATABASES"] = json.dumps(
        {database_name(alias): address(connections[alias]) for alias in found}
    )
    note_copied_from(_DATABASES)
    if direct := os.environ.pop(_LISTEN, None):
        os.environ["SUPERVISOR_LISTEN_DATABASES"] = json.dumps({database_name(usual): direct})


def prepare() -> None:
    """Set the defaults of a project: its database, and its handlers."""
    if not names_database():
        connection = connections[worker_database() or queue_alias()]
        if connection.vendor != "postgresql":
            raise CommandError(
                f"the database {connection.alias!r} is {connection.vendor}, and the job queue needs PostgreSQL: change "
                "DATABASES, or let a router send the app 'supervisor' to a PostgreSQL database"
            )
        os.environ["SUPERVISOR_DATABASE_URL"] = address(connection)
        note_copied_from(_DATABASES)
    os.environ.setdefault("SUPERVISOR_HANDLERS", "supervisor.django.handlers")
    # Commands that start others import the project. Under `python -m django`, the script's folder is Django's own.
    place, script = os.path.split(os.path.abspath(sys.argv[0]))
    if script == "__main__.py":
        place = os.getcwd()
    known = os.environ.get("PYTHONPATH", "").split(os.pathsep)
    if place not in known:
        os.environ["PYTHONPATH"] = os.pathsep.join([place, *filter(None, known)])


def pass_settings_on(words: list[str]) -> None:
    """If the command of *words* needs that, let its subprocesses get the settings that manage.py has made."""
    if {"--help", "-h"}.isdisjoint(words) and _IMPORTING.intersection(words):
        launcher.hand_over()


def without_django(words: list[str]) -> list[str]:
    """The *words* without the options that manage.py itself has read."""
    kept, rest = [], iter(words)
    for word in rest:
        if word in _OF_DJANGO:
            next(rest, None)
        elif not word.startswith(tuple(f"{option}=" for option in _OF_DJANGO)):
            kept.append(word)
    return kept
