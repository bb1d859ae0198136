"""One attached service: how it is started and stopped, and how both sides learn of the other's end.

    owner    sends a ServiceSpec; the socket stays open     --> service: it begins
             <-- None when every worker takes jobs, or the error that keeps it from running
             closes the socket, or dies --> service: it drains and exits

Always true: settings and addresses are on no command line and in no environment. Other processes that the owner forks
do not hold the socket, so they cannot hide its end.

Elsewhere: the other side (cli/attached.py).
"""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
from multiprocessing.connection import Connection, Pipe, wait
from typing import TYPE_CHECKING, Final, NamedTuple

from supervisor.errors import ServiceNotReady
from supervisor.runtime import stop_budget
from supervisor.runtime.package import interpreter
from supervisor.worker.starting.preload_names import PATH_VARIABLE

if TYPE_CHECKING:
    from supervisor.settings import Settings

_PROGRAM: Final = "pg_supervisor.cli.attached"
_SAYS_WHY_S: Final = 5.0

_held: set[int] = set()  # descriptors that a forked child must not keep


def hold(fd: int) -> None:
    """Keep *fd* from every process that is forked from now on."""
    _held.add(fd)


def let_go(fd: int) -> None:
    """Note that *fd* is about to be closed here."""
    _held.discard(fd)


def _close_in_fork() -> None:
    """Let the descriptors lead nowhere. Their numbers stay taken, because objects in the fork still close them."""
    if _held:
        nothing = os.open(os.devnull, os.O_RDWR)
        for fd in _held:
            os.dup2(nothing, fd, inheritable=False)
        os.close(nothing)
        _held.clear()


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
    """One service. *events* becomes readable when its owner wants it to end.

    Raises:
        ServiceNotReady: The system cannot start a process.
    """

    def __init__(self, spec: ServiceSpec, events: Connection) -> None:
        self._spec = spec
        self._events = events
        ours, theirs = Pipe()
        fd = theirs.fileno()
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
            ours.close()
            raise ServiceNotReady(f"the supervisor's process cannot be started: {error}") from error
        finally:
            theirs.close()
        self._link = ours
        hold(ours.fileno())
        with contextlib.suppress(ConnectionError):  # it has died already: `ready` finds out
            ours.send(spec)

    @property
    def pid(self) -> int:
        """The pid of the service."""
        return self._process.pid

    def ready(self, timeout_s: float | None) -> bool:
        """Wait until every worker takes jobs. Returns False if the owner wants it to end.

        Raises:
            SupervisorError: It cannot run, or is not ready after *timeout_s*. It has ended then.
        """
        if not wait([self._link, self._events], timeout_s):
            reason = self._why()
            raise ServiceNotReady(f"the supervisor is not ready after {timeout_s:g} s{reason and ': '}{reason}")
        if not self._link.poll():
            return False
        try:
            refusal = self._link.recv()
        except (EOFError, ConnectionError):
            code = self.wait()
            raise ServiceNotReady(f"the supervisor exited during startup with code {code}; see its log") from None
        if refusal is not None:
            self.wait()
            raise refusal
        return True

    def _why(self) -> str:
        """End the service, and return what it says about its state."""
        self._process.send_signal(signal.SIGTERM)
        try:
            error = self._link.recv() if self._link.poll(_SAYS_WHY_S) else None
        except (EOFError, ConnectionError):
            error = None
        self.stop()
        return "" if error is None else str(error)

    def until_gone(self) -> bool:
        """Wait until the service ends by itself. Returns False if the owner wants it to end."""
        while wait([self._link, self._events]):
            if self._events.poll():
                return False
            try:
                self._link.recv()
            except (EOFError, ConnectionError):
                break
        return True

    def stop(self) -> int:
        """Let running jobs finish until the drain deadline, then return the exit code."""
        if self._process.poll() is None:
            self._process.send_signal(signal.SIGTERM)
        return self.wait()

    def hurry(self) -> None:
        """End the wait for running jobs, after `stop` was called."""
        self._process.send_signal(signal.SIGTERM)

    def wait(self) -> int:
        """Return the exit code of a service that stops. It is killed if that takes too long."""
        try:
            return self._process.wait(stop_budget.needed_s(self._spec.settings.drain_timeout_s))
        except subprocess.TimeoutExpired:  # stopped or starved: its workers notice that it is gone, and leave
            self._process.kill()
            return self._process.wait()
        finally:
            if not self._link.closed:
                let_go(self._link.fileno())
                self._link.close()
