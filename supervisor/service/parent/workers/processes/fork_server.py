"""Starts workers through multiprocessing's fork server.

A process with an event loop, sockets, TLS sessions and threads cannot be forked safely. Python's fork server is a clean
process with one thread, which has imported the worker's code and the handlers. Each worker is a fork of it and takes
about ten milliseconds. It shares the fork server's memory copy-on-write, and gets no descriptor of the parent but its
own sockets and scoreboard.

    parent --request--> fork server --fork--> worker
       ^                     |
       '---- exit code ------'       by the sentinel; by the pidfd if the fork server itself is dead

Importing the handlers may open something that forks cannot share, such as a pool or a thread. In that case the fork
server is replaced by one that imports only our own code, and each worker imports the handlers itself.

Always true: the parent notices a worker's death even if the fork server is gone, but may then not learn the exit code.

Elsewhere: what is imported (service/worker/starting/); what a worker does (service/worker/lifecycle/main.py); time
limits (spawning.py); systems on which a fork is not safe (spare.py).
"""

import contextlib
import json
import multiprocessing
import multiprocessing.util
import os
import signal
from pathlib import Path
from typing import Any

from supervisor.core import metrics
from supervisor.core.patches.worker_processes import fork_server_pid
from supervisor.core.runtime.log import get_logger
from supervisor.core.runtime.platform import processes
from supervisor.core.runtime.platform.process_handle import ProcessHandle
from supervisor.core.runtime.this_worker import RunOptions
from supervisor.service.parent.workers.processes.spawning import SpawnedProcess, Spawner, SpawnerLost, start
from supervisor.service.wire.worker_config import COMPANION, WorkerConfig
from supervisor.service.worker.starting.entry import become_worker
from supervisor.service.worker.starting.preload_names import (
    IMPORT_AFTER_FORK_MARKER,
    PRELOAD,
    REPORT_FILE_NAME,
)

log = get_logger("spawn")


class ForkServer(Spawner):
    """Starts workers as forks. It needs /proc, which shows what the import of the handlers has left open."""

    _PROCESS_NAME = "the fork server"

    def __init__(
        self, handlers: tuple[str, ...], metrics_dir: str, libraries: tuple[str, ...], options: RunOptions
    ) -> None:
        super().__init__(handlers, metrics_dir, libraries, options)
        self._context = multiprocessing.get_context("forkserver")
        self._context.set_forkserver_preload([PRELOAD])
        self._children: list[ProcessHandle] = []  # what a Celery application has started in the fork server
        self._report = Path(metrics_dir, REPORT_FILE_NAME)
        processes.adopt_orphans()  # workers of a dead fork server, and processes that handlers have left

    def _spawn(self, config: WorkerConfig, entries: int) -> SpawnedProcess:
        try:
            spawned = self._fork(config, entries)
        except OSError, EOFError:  # what the import has left may have broken the fork server itself
            if not self._handle_report():
                raise
        else:
            if not self._handle_report():
                return spawned
            spawned.close()
        self._replace()
        return self._fork(config, entries)

    def _handle_report(self) -> bool:
        """Log the fork server's import report, if there is one. Returns whether the server must be replaced."""
        if not self._report.exists():
            return False
        report = json.loads(self._report.read_text(encoding="utf-8"))
        self._report.unlink()
        _log_open_resources(report)
        self._children = [] if report["replaced"] else [ProcessHandle(pid) for pid in report["children"]]
        return bool(report["replaced"])

    def _replace(self) -> None:
        """End the fork server that has imported the handlers. The next one leaves the import to its workers."""
        pid = self.pid
        self.end()
        if pid is not None:
            processes.wait_until_ended(pid)  # multiprocessing takes the exit status
        # From now on each worker counts its own import.
        metrics.remove_process_files(self._metrics_dir, metrics.FORK_SERVER)
        Path(self._metrics_dir, IMPORT_AFTER_FORK_MARKER).touch()

    def _fork(self, config: WorkerConfig, entries: int) -> SpawnedProcess:
        name = COMPANION if config.is_companion else f"worker-{config.number}"
        try:
            return start(
                lambda *ends: self._context.Process(target=become_worker, args=(config, *ends), name=name), entries
            )
        except FileNotFoundError as error:
            directory = multiprocessing.util.get_temp_dir()
            if any(path.is_socket() for path in Path(directory).glob("*")):
                raise
            raise SpawnerLost("the fork server's socket", directory) from error

    @property
    def pid(self) -> int | None:
        """The fork server's pid, or None if there is no fork server."""
        return fork_server_pid()

    def end(self) -> None:
        """End the fork server, if there is one. It is a child of this process, so no other process can have its pid."""
        pid = self.pid
        if pid is not None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        children, self._children = self._children, []
        for child in children:
            child.signal(signal.SIGKILL)  # it inherited SIG_IGN for SIGTERM
            child.close()


def _log_open_resources(report: dict[str, Any]) -> None:
    """Log once what the import of the handlers left open, and what that costs."""
    if report["replaced"]:
        log.warning(
            "handlers.not_shared",
            open=report["open"],
            reason="importing the handlers opened resources that processes cannot share after a fork",
            did="each worker imports the handlers itself",
            costs=f"each worker takes about {report['grown_mb']:.0f} MiB more, and {report['took_s']:.1f} s to start",
            remedy="open it in a function with @on_worker_start, which each worker calls after the fork",
        )
    elif report["as_celery"]:
        (log.warning if report["has_clients"] else log.info)(
            "handlers.left_open",
            open=report["open"],
            reason="the Celery application opened these resources before the fork",
            did="forking the workers anyway, as Celery does: they share these connections, and do not inherit threads",
            remedy="if tasks use a resource that is not fork-safe, open it in a receiver of worker_process_init",
        )
    else:
        log.warning(
            "handlers.server_at_import",
            open=report["open"],
            reason="importing the handlers started a server, and only one process can use its address",
            did="left it in the fork server; workers do not have its threads",
            remedy="run the server as a separate process",
        )
