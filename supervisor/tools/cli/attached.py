"""The program of an attached service. Only its owner runs it: `python -m supervisor.tools.cli.attached <descriptor>`.

It logs to the owner's stderr, and what handlers print goes to the owner's stdout. Its exit codes are those of
`supervisor run`.

Elsewhere: the owner's side (service/attached/service_process.py).
"""

import asyncio
import contextlib
import os
import sys
from collections.abc import Iterator
from multiprocessing.connection import Connection
from typing import Final

from supervisor.core.db.configured_database import database
from supervisor.core.runtime import exit_codes, log
from supervisor.core.runtime.systemd import Systemd
from supervisor.errors import DatabaseUnavailable, ServiceNotReady, SupervisorError
from supervisor.tools.cli.common import exit_now, prepare_parent_process, run_parent, set_up_log
from supervisor.tools.cli.error_report import exit_code, report_unexpected_error
lazy from supervisor.service.attached.service_process import ServiceSpec
lazy from supervisor.service.parent.service import Parent

_REPORT_EVERY_S: Final = 1.0


class _Owner:
    """The process that owns this service."""

    def __init__(self, link: Connection) -> None:
        self._link = link
        self._reported = False

    def report_startup(self, refusal: SupervisorError | None) -> None:
        """Say that the service is ready, or why it is not. The first call counts."""
        if not self._reported:
            self._reported = True
            with contextlib.suppress(ConnectionError):
                self._link.send(refusal)

    @contextlib.contextmanager
    def watch(self, parent: Parent) -> Iterator[None]:
        """Tell the owner when *parent* is ready, and let it leave when the owner asks for that or is gone."""
        loop = asyncio.get_running_loop()

        def on_stop_request() -> None:
            try:
                hurry = self._link.recv()
            except EOFError, ConnectionError:
                loop.remove_reader(self._link.fileno())
                hurry = False
            parent.request_shutdown(
                "the application that started this supervisor has exited or asked it to stop", hurry=hurry
            )
            report_extended_drain()

        def report_extended_drain() -> None:
            if parent.is_drain_extended and self._reported:
                with contextlib.suppress(ConnectionError):
                    self._link.send(None)
            loop.call_later(_REPORT_EVERY_S, report_extended_drain)

        loop.add_reader(self._link.fileno(), on_stop_request)
        parent.on_ready.add(lambda: self.report_startup(None))
        try:
            yield
        finally:
            outage = DatabaseUnavailable(parent.outage_reason) if parent.outage_reason else None
            unready = ServiceNotReady(parent.unready_minimums) if parent.unready_minimums else None
            if refusal := parent.refusal or outage or unready:
                self.report_startup(refusal)


def main() -> int:
    """Run the service that the owner describes. Returns the exit code."""
    Systemd.take_from_environment()  # only the owner reports to systemd
    fd = int(sys.argv[1])
    os.set_inheritable(fd, False)
    link = Connection(fd)
    spec: ServiceSpec = link.recv()
    owner = _Owner(link)
    set_up_log(spec.settings)
    try:
        prepare_parent_process(spec.settings)
        with database(spec.settings, migrated=False):  # an embedded server must not stop before this service
            return run_parent(spec.settings, spec.database_url, owner.watch)
    except SupervisorError as error:
        owner.report_startup(error)
        log.get_logger("parent").error("supervisor.refused", reason=str(error))
        return exit_code(error)
    except Exception:
        report_unexpected_error()
        return exit_codes.SOFTWARE


if __name__ == "__main__":
    exit_now(main())
