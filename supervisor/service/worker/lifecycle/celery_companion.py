"""The companion process, which runs Celery's beat and `worker_ready`. It imports the handlers, but runs no jobs.

    main thread      the integration's function (core/runtime/this_worker.py), then the functions of `atexit`
    another thread   listens to the parent, and reports to it

Always true: if the parent dies, this process exits within a few seconds, whatever its main thread is doing.

Elsewhere: the messages (wire/companion.py); starts and restarts (parent/workers/processes/celery_companion.py).
"""

import asyncio
import contextlib
import json
import os
import signal
import socket
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from supervisor.core.model.handler import registry
from supervisor.core.patches import exit_functions
from supervisor.core.runtime import exit_codes, log, this_worker
from supervisor.core.runtime.stop_budget import PROCESS_EXIT_S
from supervisor.core.settings import Settings
from supervisor.service.wire.companion import (
    DRAINED,
    DRAINING,
    DRAINING_FILE_NAME,
    READY_FILE_NAME,
    READY_TIMEOUT_S,
    REPORT_INTERVAL_S,
)
from supervisor.service.wire.messages import CompanionWanted, Message
from supervisor.service.worker.leftovers import subprocesses

_POLL_INTERVAL_S: Final = 0.01
_ANNOUNCE_TIMEOUT_S: Final = 1.0


class Companion:
    """The companion's link to the parent, which is passed to the integration's `run_companion`."""

    def __init__(self, sock: socket.socket, shared_dir: str) -> None:
        self._sock = sock
        self._shared_dir = shared_dir
        self.ready = threading.Event()
        self.draining = threading.Event()
        self.drained = threading.Event()
        """Set when all workers have exited."""
        self.orphaned = False
        """Whether the parent has died. Both events are set then, although workers may still run."""
        self.beat_problem: Callable[[], str | None] | None = None
        """Returns why beat is unhealthy: "" if it is healthy, None if there is no beat. The integration sets it."""

    def announce_ready(self) -> None:
        """Allow the workers to start claiming."""
        self.ready.set()
        Path(self._shared_dir, READY_FILE_NAME).touch()

    def announce_draining(self) -> None:
        """Allow the workers to exit."""
        Path(self._shared_dir, DRAINING_FILE_NAME).unlink(missing_ok=True)

    def listen(self) -> None:
        """Send reports to the parent and receive its commands. Exit the process when the parent dies."""
        self._sock.settimeout(REPORT_INTERVAL_S)
        with contextlib.suppress(OSError):
            while True:
                report = "" if self.beat_problem is None else json.dumps(self.beat_problem())
                try:
                    self._sock.sendall(f"{report}\n".encode())
                    if not (command := self._sock.recv(1)):
                        break
                except TimeoutError:
                    continue
                {DRAINING: self.draining, DRAINED: self.drained}[command].set()
        self.orphaned = True
        self.draining.set()
        self.drained.set()
        time.sleep(PROCESS_EXIT_S)
        try:
            subprocesses.terminate_all(subprocesses.SHORT_GRACE_S)
            log.flush()
        finally:
            os._exit(exit_codes.CUT)


def watch_parent(sock: socket.socket, shared_dir: str) -> Companion:
    """Start the thread that listens to the parent. Call this before importing the handlers, which may hang."""
    companion = Companion(sock, shared_dir)
    threading.Thread(target=companion.listen, name="parent", daemon=True).start()
    return companion


def run(companion: Companion, settings: Settings) -> None:
    """Do the companion's work, until the supervisor stops."""
    assert this_worker.integration is not None
    signal.signal(signal.SIGTERM, lambda *_: None)  # the parent says when to stop; subprocesses would inherit SIG_IGN
    this_worker.integration.run_companion(companion, settings)
    exit_functions.run(PROCESS_EXIT_S)
    subprocesses.terminate_all(subprocesses.SHORT_GRACE_S)


async def wait_until_ready(shared_dir: str, send: Callable[[Message], object], draining: asyncio.Event) -> None:
    """In a worker: request a companion if the handlers need one, and wait until it has started for the first time."""
    ready_file = Path(shared_dir, READY_FILE_NAME)
    deadline = time.monotonic() + READY_TIMEOUT_S
    if this_worker.integration is None or draining.is_set():
        return
    send(CompanionWanted(tuple(kind for kind, handler in registry().items() if handler.task_rules is not None)))
    while not ready_file.exists() and not draining.is_set():  # noqa: ASYNC240 - no job runs yet
        if time.monotonic() >= deadline:
            ready_file.touch()  # noqa: ASYNC240 - later workers do not wait again
        await asyncio.sleep(_POLL_INTERVAL_S)


def wait_until_announced(shared_dir: str) -> None:
    """In an exiting worker: during a shutdown, wait briefly for the companion to announce it."""
    deadline = time.monotonic() + _ANNOUNCE_TIMEOUT_S
    while Path(shared_dir, DRAINING_FILE_NAME).exists() and time.monotonic() < deadline:
        time.sleep(_POLL_INTERVAL_S)
