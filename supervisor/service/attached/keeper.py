"""Keeps one attached service running, from `start` to `stop`, in a thread of the owner.

    another process of this server runs it --> wait for the lock
    lock taken --> start it --ready--> watch it --it ends by itself--> start it again, after a pause that grows
                    '-- at the first start an error is final: `start` raises it

Always true: `stop` returns when the service has ended. No error of a later start reaches the owner: it is logged.
"""

import logging
import os
import threading
import time
from multiprocessing.connection import Pipe
from typing import Final

from supervisor.core.runtime.pauses import RetryDelays
from supervisor.core.runtime.secrets import mask
from supervisor.errors import SupervisorError
from supervisor.service.attached.service_lock import ServiceLock
from supervisor.service.attached.service_process import AttachedProcess, ServiceSpec, forget_fd, hide_from_forks

_STARTUP_POLL_S: Final = 0.05
_LOCK_POLL_S: Final = 0.5
_RESTART_BACKOFF_S: Final = (0.5, 30.0)
_RESET_BACKOFF_AFTER_S: Final = 60.0

log = logging.getLogger("supervisor")


class ServiceKeeper:
    """Keeps the service of *spec* running. A start that takes longer than *start_timeout_s* has failed."""

    def __init__(self, spec: ServiceSpec, start_timeout_s: float) -> None:
        self._spec = spec
        self._owner_pid = os.getpid()
        self._start_timeout_s = start_timeout_s
        self._service_lock = ServiceLock(spec.settings)
        self._stopping = threading.Event()
        self._stop_read, self._stop_write = Pipe(duplex=False)
        for pipe_end in (self._stop_read, self._stop_write):
            hide_from_forks(pipe_end.fileno())
        self._startup_finished = threading.Event()
        self._startup_error: BaseException | None = None
        self._thread = threading.Thread(target=self._run, name="supervisor_service", daemon=True)

    def start(self) -> None:
        """Return when the service runs, here or in another process of this server.

        Raises:
            SupervisorError: It cannot start. Nothing is left of it.
        """
        self._thread.start()
        self._startup_finished.wait()
        if self._startup_error is not None:
            self.stop()
            raise self._startup_error

    def stop(self) -> None:
        """End the service. Running jobs may finish, as in any drain.

        A fork of the owner inherits its blocks and exit functions, but not its service. There this does nothing.
        """
        if self._stopping.is_set() or os.getpid() != self._owner_pid:
            return
        self._stopping.set()
        self._stop_write.send_bytes(b"stop")
        self._thread.join()
        for pipe_end in (self._stop_read, self._stop_write):
            forget_fd(pipe_end.fileno())
            pipe_end.close()

    def _run(self) -> None:
        try:
            self._keep_running()
        except BaseException as error:
            if self._startup_finished.is_set():
                raise
            self._startup_error = error
        finally:
            self._service_lock.release()
            self._startup_finished.set()

    def _keep_running(self) -> None:
        pauses = RetryDelays(*_RESTART_BACKOFF_S)
        while self._wait_for_lock():
            started_at = time.monotonic()
            try:
                if not self._serve():
                    return
                reason = "it exited unexpectedly"
            except SupervisorError as error:
                if not self._startup_finished.is_set():
                    raise
                reason = mask(str(error))
            if time.monotonic() - started_at > _RESET_BACKOFF_AFTER_S:
                pauses.reset()
            pause_s = pauses.next_s()
            log.warning("this application's supervisor has stopped: %s; restarting it in %g s", reason, pause_s)
            self._stopping.wait(pause_s)

    def _wait_for_lock(self) -> bool:
        """Wait until no other process of this server runs the service. Returns False if `stop` was called."""
        while not self._stopping.is_set():
            if self._service_lock.try_acquire():
                return True
            if self._service_lock.is_holder_ready():
                self._startup_finished.set()
            self._stopping.wait(_LOCK_POLL_S if self._startup_finished.is_set() else _STARTUP_POLL_S)
        return False

    def _serve(self) -> bool:
        """Run a service to its end. Returns False if `stop` ended it."""
        process = AttachedProcess(self._spec, self._stop_read)
        if process.wait_until_ready(self._start_timeout_s):
            self._service_lock.mark_ready()
            self._startup_finished.set()
            if process.wait_until_exited():
                process.wait()
                return True
        process.stop()
        return False
