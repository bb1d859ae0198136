"""Runs a command on each database of SUPERVISOR_DATABASES, all at the same time.

    a thread for each: is it the database that its name says? --> the command's work --> printed when it arrives

Always true: a database that fails or does not answer keeps no other from being worked on and printed. It is named in
the result, and the exit code is not 0, unless --skip-down allows it. No database is worked on under two names.

A frozen database counts as down after SUPERVISOR_CONNECT_TIMEOUT_S, or after that plus SUPERVISOR_STATEMENT_TIMEOUT_S.
A migration that has begun has no time limit.

Elsewhere: the list (core/settings/databases.py); the name in a database (core/db/schema/naming.py).
"""

import math
import queue
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

import typer

from supervisor.core.db.connections.link import is_outage
from supervisor.core.db.schema import naming
from supervisor.core.runtime.address_setting import url_setting_name
from supervisor.core.runtime.secrets import mask
from supervisor.core.settings import Settings
from supervisor.errors import DatabaseUnavailable, SettingsInvalid, SupervisorError
from supervisor.tools.cli import output
from supervisor.tools.cli.common import connection
from supervisor.tools.cli.error_report import exit_code, format_error_line, print_notice

_DUPLICATE_CHECK_TIMEOUT_S: Final = 2.0
"""How long a database without a name waits to learn whether another address of the list leads to it too."""


def database_timeout_s(settings: Settings) -> float:
    """How long a database may take to accept a connection and answer a statement."""
    return settings.connect_timeout_s + settings.statement_timeout_s


class MultiDatabaseCommand[T]:
    """One command on all databases.

    Args:
        work: Does the command, with the settings of one database.
        limit_s: How long to wait for the work. A database must first answer within `database_timeout_s` in any case.

    Attributes:
        results, failures: What has arrived, by name.
    """

    def __init__(self, settings: Settings, work: Callable[[Settings], T], *, limit_s: float = math.inf) -> None:
        self.names = settings.database_names
        self.results: dict[str, T] = {}
        self.failures: dict[str, SupervisorError] = {}
        self._settings = settings
        self._work = work
        self._limit_s = limit_s
        self._outcome_queue: queue.SimpleQueue[tuple[str, T | Exception]] = queue.SimpleQueue()
        self._identity_added = threading.Condition()
        self._identities: dict[str, naming.DatabaseIdentity | None] = {}

    def run(self, show: Callable[[T], None] | None) -> None:
        """Do the work. With *show*, print each result under the name of its database as soon as it is there."""
        for name, outcome in self._outcomes():
            if isinstance(outcome, SupervisorError):
                self.failures[name] = outcome
                print_notice(f"database {name}: {self._failure_reason(name)}")
            elif isinstance(outcome, Exception):
                raise outcome
            else:
                self.results[name] = outcome
                if show is not None:
                    output.console().print(f"== database {name}", style="bold")
                    show(outcome)

    def document(self, to_document: Callable[[T], Mapping[str, Any]]) -> dict[str, Any]:
        """The result for --json: that of each database in the order of the list, and the names of those that failed."""
        return {
            "databases": {
                name: to_document(self.results[name]) if name in self.results else {"error": self._failure_reason(name)}
                for name in self.names
            },
            "failed": [name for name in self.names if name in self.failures],
        }

    def exit_if_failed(self, *, skip_down: bool = False) -> None:
        """End the command with the exit code of a failure, if there was one.

        Args:
            skip_down: Go on if the work is done on some databases, and all others are down.
        """
        if not (failed := [name for name in self.names if name in self.failures]):
            return
        summary, names = f"{len(failed)} of {len(self.names)} databases", ", ".join(failed)
        if skip_down and self.results and all(map(self._is_down, failed)):
            print_notice(
                f"{summary} could not be reached, and were skipped: {names}. Repeat the command when they are back"
            )
            return
        print_notice(f"{summary} failed: {names}")
        raise typer.Exit(max(map(exit_code, self.failures.values())))

    def _is_down(self, name: str) -> bool:
        """Whether *name* has had an outage from the start. A migration that gets no lock raises the same error."""
        return is_outage(self.failures[name]) and self._identities.get(name) is None

    def _failure_reason(self, name: str) -> str:
        """Why *name* has failed, in one line."""
        error = self.failures[name]
        if not isinstance(error, DatabaseUnavailable):
            return format_error_line(error)
        if self._identities.get(name) is not None:
            return mask(error.reason)
        if self._is_down(name):
            return mask(
                f"it is down, or its connection string in {url_setting_name()} is wrong: {error.reason}. If you use a "
                "pooler, also check the pooler's log: the server may be rejecting the pooler's login"
            )
        return mask(f"the login failed, so check its connection string in {url_setting_name()}: {error.reason}")

    def _outcomes(self) -> Iterator[tuple[str, T | Exception]]:
        started_at = time.monotonic()
        response_timeout_s = database_timeout_s(self._settings)
        pending = list(self.names)
        for name in self.names:
            # A thread that waits for a frozen server cannot be stopped, and must not keep the process alive.
            threading.Thread(target=self._run_on_database, args=(name,), name=f"database {name}", daemon=True).start()
        while pending:
            try:
                name, outcome = self._outcome_queue.get(timeout=0.1)
            except queue.Empty:
                for name in tuple(pending):
                    with self._identity_added:
                        limit_s = self._limit_s if self._identities.get(name) else response_timeout_s
                        if time.monotonic() - started_at < limit_s:
                            continue
                        self._identities.setdefault(name, None)
                    pending.remove(name)
                    yield name, DatabaseUnavailable(f"no answer within {limit_s:g} s")
            else:
                if name in pending:
                    pending.remove(name)
                    yield name, outcome

    def _run_on_database(self, name: str) -> None:
        try:
            settings = self._settings.of(name)
            self._identify(name, settings)
            self._outcome_queue.put((name, self._work(settings)))
        except Exception as error:  # the main thread reports or raises it
            self._outcome_queue.put((name, error))

    def _identify(self, name: str, settings: Settings) -> None:
        """Raise an error unless *name* answers in time, and is the only name of its database."""
        identity = None
        try:
            with connection(settings) as conn:
                identity = naming.identity(conn, settings.schema_)
        finally:
            with self._identity_added:
                identity = self._identities.setdefault(name, identity)
                self._identity_added.notify_all()
        if identity is None:
            raise DatabaseUnavailable("it responded too late")
        if identity.name is not None:
            return
        with self._identity_added:
            self._identity_added.wait_for(lambda: len(self._identities) == len(self.names), _DUPLICATE_CHECK_TIMEOUT_S)
            duplicates = [
                other
                for other, other_identity in self._identities.items()
                if other_identity and other_identity.physical_database_id == identity.physical_database_id
            ]
        if len(duplicates) > 1:
            raise SettingsInvalid(
                [f"{' and '.join(sorted(duplicates))} point to the same database: list each database once"]
            )
