"""The companion process has the handlers like a worker, but runs no jobs. Celery's beat and `worker_ready` run here.

    main thread      the integration's function (runtime/this_worker.py), then the functions of `atexit`
    another thread   listens to the parent, and reports to it

Always true: if the parent is gone, this process ends within a few seconds, whatever its main thread does.

Elsewhere: the messages (wire/companion.py); starts and restarts (parent/workers/celery_companion.py).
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

from supervisor.patches import exit_functions
from supervisor.runtime import exit_codes, log, this_worker
from supervisor.runtime.stop_budget import GOODBYE_S
from supervisor.settings import Settings
from supervisor.wire.companion import DRAINED, DRAINING, DRAINING_NAME, READY_NAME, READY_S, REPORT_S
from supervisor.wire.messages import CompanionWanted, Message
from supervisor.worker.leftovers import subprocesses

_LOOK_EVERY_S: Final = 0.01
_ANNOUNCE_S: Final = 1.0


class Companion:
    """What the integration's function gets."""

    def __init__(self, sock: socket.socket, shared_dir: str) -> None:
        self._sock = sock
        self._shared_dir = shared_dir
        self.ready = threading.Event()
        self.draining = threading.Event()
        self.drained = threading.Event()
        """Set when all workers have ended."""
        self.orphaned = False
        """Whether the parent has died. Both events are set then, although workers may still run."""
        self.beat_problem: Callable[[], str | None] | None = None
        """Returns why beat does not work: an empty string if it does, None if there is no beat. Unset at first."""

    def say_ready(self) -> None:
        """Let the workers take jobs."""
        self.ready.set()
        Path(self._shared_dir, READY_NAME).touch()

    def say_draining(self) -> None:
        """Let the workers end."""
        Path(self._shared_dir, DRAINING_NAME).unlink(missing_ok=True)

    def listen(self) -> None:
        """Follow the parent. When it is gone, end this process."""
        self._sock.settimeout(REPORT_S)
        with contextlib.suppress(OSError):
            while True:
                report = "" if self.beat_problem is None else json.dumps(self.beat_problem())
                try:
                    self._sock.sendall(f"{report}\n".encode())
                    if not (said := self._sock.recv(1)):
                        break
                except TimeoutError:
                    continue
                {DRAINING: self.draining, DRAINED: self.drained}[said].set()
        self.orphaned = True
        self.draining.set()
        self.drained.set()
        time.sleep(GOODBYE_S)
        try:
            subprocesses.end_all(subprocesses.SHORT_GRACE_S)
            log.flush()
        finally:
            os._exit(exit_codes.CUT)


def watch_parent(sock: socket.socket, shared_dir: str) -> Companion:
    """Start to follow the parent. Call this before the handlers are imported, which may hang."""
    companion = Companion(sock, shared_dir)
    threading.Thread(target=companion.listen, name="parent", daemon=True).start()
    return companion


def run(companion: Companion, settings: Settings) -> None:
    """Do the companion's work, until the supervisor stops."""
    assert this_worker.integration is not None
    signal.signal(signal.SIGTERM, lambda *_: None)  # the parent says when to stop; subprocesses would inherit SIG_IGN
    this_worker.integration.run_companion(companion, settings)
    exit_functions.run(GOODBYE_S)
    subprocesses.end_all(subprocesses.SHORT_GRACE_S)


async def wait_until_ready(shared_dir: str, send: Callable[[Message], object], draining: asyncio.Event) -> None:
    """In a worker: if the handlers need a companion, ask for it, and wait for its first start."""
    ready, until = Path(shared_dir, READY_NAME), time.monotonic() + READY_S
    if this_worker.integration is None or draining.is_set():
        return
    send(CompanionWanted())
    while not ready.exists() and not draining.is_set():  # noqa: ASYNC240 - no job runs yet
        if time.monotonic() >= until:
            ready.touch()  # noqa: ASYNC240 - later workers do not wait again
        await asyncio.sleep(_LOOK_EVERY_S)


def wait_until_announced(shared_dir: str) -> None:
    """In a worker that ends: if the supervisor stops, let the companion announce that first."""
    until = time.monotonic() + _ANNOUNCE_S
    while Path(shared_dir, DRAINING_NAME).exists() and time.monotonic() < until:
        time.sleep(_LOOK_EVERY_S)
