"""Decides whether workers may be forked even though importing the handlers has left resources open.

With native handlers, only a listening server is allowed. A Celery application is written for a pool that forks
regardless of what is open, and expects `worker_init` once. So these are allowed too:

    with only Celery tasks         anything that the import has left open, except a database connection
    alongside native handlers      threads and servers from the import of the `--celery` application
    in both cases                  anything that the receivers of Celery's startup signals leave open

Elsewhere: finding what is open (fork_hazards.py); what happens otherwise (preload.py).
"""

import contextlib
import os
import re
import sys
import threading
import time
from typing import Final

from supervisor.core.model.handler import registry
from supervisor.core.patches import exit_functions
from supervisor.core.runtime import exit_codes
from supervisor.core.runtime.stop_budget import PROCESS_EXIT_S
from supervisor.service.worker.frameworks.connections import close_all_connections, close_pools
from supervisor.service.worker.starting.fork_hazards import (
    CLOSE_GRACE_S,
    TCP_CONNECTION,
    Hazard,
    HazardRole,
    PreImportSnapshot,
    breaks_fork_server,
    hazards,
    needs_one_process,
)

_DATABASE_PORTS: Final = ("5432", "6432", "3306")
_PORT: Final = re.compile(r"(?::|port=)(\d+)")


class ForkSafetyCheck:
    """The decision for one import. *before* is the state of the process before that import.

    Django's connections are closed first, if the process *can_reconnect*.
    """

    def __init__(self, before: PreImportSnapshot, *, can_reconnect: bool = True) -> None:
        self._can_reconnect = can_reconnect
        self._before = before
        self._celery_hazards: list[Hazard] = []
        self._early_decision: bool | Exception | None = None

    def imported(self, module: str) -> None:
        """Note that *module* of the settings was imported."""
        if module.startswith("celery:"):
            with contextlib.suppress(Exception):  # `decide` makes the same check, and raises
                self._celery_hazards = self._find_hazards(0.0)

    def decide_before_signals(self) -> bool:
        """Decide before Celery's first signals are sent. They must not be sent in a fork server that is replaced."""
        try:
            self._early_decision = self._allows(self._find_hazards(CLOSE_GRACE_S))
        except Exception as error:
            self._early_decision = error
        return self._early_decision is True

    def decide(self) -> tuple[list[Hazard], bool]:
        """What is open, and whether workers may be forked."""
        if isinstance(self._early_decision, Exception):
            raise self._early_decision
        if self._early_decision is None:
            open_hazards = self._find_hazards(CLOSE_GRACE_S)
            return open_hazards, self._allows(open_hazards)
        open_hazards = self._find_hazards(0.0)
        if not self._early_decision and not open_hazards:  # closed just now, but too late for the signals to be sent
            open_hazards = [Hazard("something that closed late", HazardRole.PART)]
        return open_hazards, self._early_decision and not breaks_fork_server()

    def blocking_hazards(self) -> list[Hazard]:
        """What is open, if that would keep workers from being forked. `supervisor check` asks this."""
        if self._allows(self._find_hazards(0.0)):
            return []
        open_hazards = self._find_hazards(CLOSE_GRACE_S)
        return [] if self._allows(open_hazards) else open_hazards

    def _find_hazards(self, settle_s: float) -> list[Hazard]:
        if self._can_reconnect and (embedded := sys.modules.get("supervisor.django.embedded")) is not None:
            embedded.SERVER.leave_to_others()  # the fork server outlives the parent, which has to stop the server
        if has_celery() and self._can_reconnect:
            close_all_connections()  # Django opens them again in each worker
            close_pools()
        return hazards(self._before, exit_functions.registration_sites(), settle_s)

    def _allows(self, open_hazards: list[Hazard]) -> bool:
        if not open_hazards or needs_one_process(open_hazards):
            return True
        if not has_celery() or breaks_fork_server():
            return False
        clients = [hazard for hazard in open_hazards if hazard.role is HazardRole.CLIENT]
        if has_only_celery_tasks():
            return not any(map(_is_to_database, clients))
        return not clients and all(hazard in self._celery_hazards for hazard in open_hazards)


def has_celery() -> bool:
    """Whether the imported handlers include a Celery application."""
    return "supervisor.celery.handlers" in sys.modules


def has_only_celery_tasks() -> bool:
    """Whether no native handler is registered."""
    return all(handler.module.startswith("supervisor.celery.") for handler in registry().values())


def _is_to_database(hazard: Hazard) -> bool:
    """Guess from the address whether *hazard* is a database connection. Unlike Redis clients, these ignore forks."""
    ports = {*_DATABASE_PORTS, *_PORT.findall(os.environ.get("SUPERVISOR_DATABASE_URL", ""))}
    is_to_port = hazard.description.startswith(TCP_CONNECTION) and hazard.description.rpartition(":")[2] in ports
    return is_to_port or ".s.PGSQL." in hazard.description or hazard.description.endswith(("mysql.sock", "mysqld.sock"))


def end_with_main_thread() -> None:
    """Make the fork server exit when its main thread ends. Python would wait forever for non-daemon threads."""

    def end() -> None:
        threading.main_thread().join()
        time.sleep(PROCESS_EXIT_S)
        os._exit(exit_codes.OK)

    if any(not thread.daemon and thread is not threading.main_thread() for thread in threading.enumerate()):
        threading.Thread(target=end, name="end", daemon=True).start()
