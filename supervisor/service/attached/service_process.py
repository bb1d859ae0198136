"""One attached service: how it is started and stopped, and how both sides learn of the other's end.

    owner    sends a ServiceSpec; the socket stays open     --> service: it begins
             <-- None when every worker takes jobs, or the error that keeps it from running
             closes the socket, or dies --> service: it drains and exits
             <-- None, each second, while that drain waits for a job that cannot be repeated

Always true: settings and addresses are on no command line and in no environment. Other processes that the owner forks
do not hold the socket, so they cannot hide its end.

Elsewhere: the other side (tools/cli/attached.py).
"""

import contextlib
import os
import signal
import subprocess
import sys
from multiprocessing.connection import Connection, Pipe, wait
from typing import Final, NamedTuple

from supervisor.core.runtime import stop_budget
from supervisor.core.runtime.package import interpreter
from supervisor.errors import ServiceNotReady
from supervisor.service.worker.starting.preload_names import PATH_VARIABLE
lazy from supervisor.core.settings import Settings

_PROGRAM: Final = "pg_supervisor.tools.cli.attached"
_STATE_REPORT_TIMEOUT_S: Final = 5.0

_private_fds: set[int] = set()  # descriptors that a forked child must not keep


def hide_from_forks(fd: int) -> None:
    """Keep *fd* from every process that is forked from now on."""
    _private_fds.add(fd)


def forget_fd(fd: int) -> None:
    """Note that *fd* is about to be closed here."""
    _private_fds.discard(fd)


def _close_in_fork() -> None:
    """Let the descriptors lead nowhere. Their numbers stay taken, because objects in the fork still close them."""
    if _private_fds:
        null_fd = os.open(os.devnull, os.O_RDWR)
        for fd in _private_fds:
            os.dup2(null_fd, fd, inheritable=False)
        os.close(null_fd)
        _private_fds.clear()


os.register_at_fork(after_in_child=_close_in_fork)


class ServiceSpec(NamedTuple):
    """What an attached service is to run.

    Attributes:
        directory: Where it runs. The owner may change its own directory before a later start.
    """

    settings: Settings
    database_url: str
    directory: str


class AttachedProcess:
    """One service. *stop_requests* becomes readable when its owner wants it to end.

    Raises:
        ServiceNotReady: The system cannot start a process.
    """

    def __init__(self, spec: ServiceSpec, stop_requests: Connection) -> None:
        self._spec = spec
        self._is_ready = False
        self._stop_requests = stop_requests
        owner_end, service_end = Pipe()
        fd = service_end.fileno()
        try:
            self._process = subprocess.Popen(
                [interpreter(), "-m", _PROGRAM, str(fd)],
                cwd=spec.directory,
                stdin=subprocess.DEVNULL,
                pass_fds=[fd],
                start_new_session=True,
                # It must find the same modules as this interpreter.
                env={
                    PATH_VARIABLE: os.environ.get("PYTHONPATH", ""),
                    **os.environ,
                    "PYTHONPATH": os.pathsep.join(entry or spec.directory for entry in sys.path),
                },
            )
        except OSError as error:
            owner_end.close()
            raise ServiceNotReady(f"the supervisor's process cannot be started: {error}") from error
        finally:
            service_end.close()
        self._pipe = owner_end
        hide_from_forks(owner_end.fileno())
        with contextlib.suppress(ConnectionError):  # it has died already: `wait_until_ready` finds out
            owner_end.send(spec)

    @property
    def pid(self) -> int:
        """The pid of the service."""
        return self._process.pid

    def wait_until_ready(self, timeout_s: float | None) -> bool:
        """Wait until every worker takes jobs. Returns False if the owner wants it to end.

        Raises:
            SupervisorError: It cannot run, or is not ready after *timeout_s*. It has ended then.
        """
        if not wait([self._pipe, self._stop_requests], timeout_s):
            reason = self._stop_and_get_reason()
            raise ServiceNotReady(f"the supervisor is not ready after {timeout_s:g} s{reason and ': '}{reason}")
        if not self._pipe.poll():
            return False
        try:
            startup_error = self._pipe.recv()
        except EOFError, ConnectionError:
            code = self.wait()
            raise ServiceNotReady(f"the supervisor exited during startup with code {code}; see its log") from None
        if startup_error is not None:
            self.wait()
            raise startup_error
        self._is_ready = True
        return True

    def _stop_and_get_reason(self) -> str:
        """End the service, and return what it says about its state."""
        self._process.send_signal(signal.SIGTERM)
        try:
            error = self._pipe.recv() if self._pipe.poll(_STATE_REPORT_TIMEOUT_S) else None
        except EOFError, ConnectionError:
            error = None
        self.stop()
        return "" if error is None else str(error)

    def wait_until_exited(self) -> bool:
        """Wait until the service ends by itself. Returns False if the owner wants it to end."""
        while wait([self._pipe, self._stop_requests]):
            if self._stop_requests.poll():
                return False
            try:
                self._pipe.recv()
            except EOFError, ConnectionError:
                break
        return True

    def stop(self) -> int:
        """Let the service drain, then return the exit code."""
        self.begin_drain()
        return self.wait()

    def begin_drain(self) -> None:
        """Ask the service to stop, without waiting for that."""
        if self._process.poll() is None:
            self._request_stop(hurry=False)

    def cut_drain_short(self) -> None:
        """End the wait for running jobs, after `stop` was called."""
        self._request_stop(hurry=True)

    def _request_stop(self, *, hurry: bool) -> None:
        if self._is_ready:
            with contextlib.suppress(OSError):  # it has exited
                self._pipe.send(hurry)
        else:
            self._process.send_signal(signal.SIGTERM)

    def wait(self) -> int:
        """Return the exit code of a service that stops. It is killed if that takes too long."""
        try:
            while True:
                with contextlib.suppress(subprocess.TimeoutExpired):
                    return self._process.wait(stop_budget.needed_s(self._spec.settings.drain_timeout_s))
                if not self._has_reported():
                    break
            self._process.kill()  # stopped or starved: its workers notice that it is gone, and leave
            return self._process.wait()
        finally:
            if not self._pipe.closed:
                forget_fd(self._pipe.fileno())
                self._pipe.close()

    def _has_reported(self) -> bool:
        """Whether the service has sent anything since the last call."""
        has_reported = False
        with contextlib.suppress(EOFError, OSError):  # it has just exited
            while self._pipe.poll():
                self._pipe.recv()
                has_reported = True
        return has_reported
