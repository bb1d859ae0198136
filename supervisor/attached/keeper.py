"""Keeps one attached service running, from `start` to `stop`, in a thread of the owner.

    another process of this server runs it --> wait for the lock
    lock taken --> start it --ready--> watch it --it ends by itself--> start it again, after a pause that grows
                    '-- at the first start an error is final: `start` raises it

Always true: `stop` returns when the service has ended. No error of a later start reaches the owner: it is logged.
"""

from __future__ import annotations

import logging
import os
import threading
import time
from multiprocessing.connection import Pipe
from typing import Final

from supervisor.attached.service_lock import ServiceLock
from supervisor.attached.service_process import AttachedProcess, ServiceSpec, hold, let_go
from supervisor.errors import SupervisorError
from supervisor.runtime.pauses import Pauses
from supervisor.runtime.secrets import mask

_LOOK_EVERY_S: Final = 0.05
_LOCK_EVERY_S: Final = 0.5
_PAUSES_S: Final = (0.5, 30.0)
_CALM_S: Final = 60.0

log = logging.getLogger("supervisor")


class Keeper:
    """Keeps the service of *spec* running. A start that takes longer than *start_timeout_s* has failed."""

    def __init__(self, spec: ServiceSpec, start_timeout_s: float) -> None:
        self._spec = spec
        self._owner = os.getpid()
        self._start_timeout_s = start_timeout_s
        self._service_lock = ServiceLock(spec.settings)
        self._stopping = threading.Event()
        self._stop_read, self._stop_write = Pipe(duplex=False)
        for end in (self._stop_read, self._stop_write):
            hold(end.fileno())
        self._begun = threading.Event()
        self._refusal: BaseException | None = None
        self._thread = threading.Thread(target=self._run, name="supervisor_service", daemon=True)

    def start(self) -> None:
        """Return when the service runs, here or in another process of this server.

        Raises:
            SupervisorError: It cannot start. Nothing is left of it.
        """
        self._thread.start()
        self._begun.wait()
        if self._refusal is not None:
            self.stop()
            raise self._refusal

    def stop(self) -> None:
        """End the service. Running jobs may finish until the drain deadline.

        A fork of the owner inherits its blocks and exit functions, but not its service. There this does nothing.
        """
        if self._stopping.is_set() or os.getpid() != self._owner:
            return
        self._stopping.set()
        self._stop_write.send_bytes(b"stop")
        self._thread.join()
        for end in (self._stop_read, self._stop_write):
            let_go(end.fileno())
            end.close()

    def _run(self) -> None:
        try:
            self._keep()
        except BaseException as error:
            if self._begun.is_set():
                raise
            self._refusal = error
        finally:
            self._service_lock.leave()
            self._begun.set()

    def _keep(self) -> None:
        pauses = Pauses(*_PAUSES_S)
        while self._wait_for_lock():
            began = time.monotonic()
            try:
                if not self._serve():
                    return
                reason = "it exited unexpectedly"
            except SupervisorError as error:
                if not self._begun.is_set():
                    raise
                reason = mask(str(error))
            if time.monotonic() - began > _CALM_S:
                pauses.reset()
            pause_s = pauses.next_s()
            log.warning("this application's supervisor has stopped: %s; restarting it in %g s", reason, pause_s)
            self._stopping.wait(pause_s)

    def _wait_for_lock(self) -> bool:
        """Wait until no other process of this server runs the service. Returns False if `stop` was called."""
        while not self._stopping.is_set():
            if self._service_lock.take():
                return True
            if self._service_lock.other_is_ready():
                self._begun.set()
            self._stopping.wait(_LOCK_EVERY_S if self._begun.is_set() else _LOOK_EVERY_S)
        return False

    def _serve(self) -> bool:
        """Run a service to its end. Returns False if `stop` ended it."""
        process = AttachedProcess(self._spec, self._stop_read)
        if process.ready(self._start_timeout_s):
            self._service_lock.note_ready()
            self._begun.set()
            if process.until_gone():
                process.wait()
                return True
        process.stop()
        return False
