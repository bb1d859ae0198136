"""Turns a fork of a worker into an ordinary process. Handlers fork through `multiprocessing` or `os.fork`.

    signals      get their default behaviour back, and no longer wake the worker
    descriptors  of the worker point to /dev/null: its channel, connections, lifeline and event loop
    scoreboard   is unmapped
    connections  of Django and SQLAlchemy are forgotten, so that the fork opens its own

The descriptors are not closed, because objects in the fork still have their numbers and may use or close them.

Always true: signals are blocked from before the fork until the child has reset their handlers, so an immediate
`terminate()` affects only the child. A fork that returns from the handler exits, and never finishes or claims a job.
"""

import contextlib
import faulthandler
import os
import signal
import stat
import sys
import threading
import traceback
from collections.abc import Iterable, Iterator
from typing import Final, NoReturn

from supervisor.db.connections.server_choice import open_sockets
from supervisor.runtime import log
from supervisor.runtime.platform import this_process
from supervisor.wire.scoreboard import Scoreboard
from supervisor.worker.frameworks import forget_connections

# Looked up by name, because Windows lacks some of them and imports this module for `supervisor.testing`.
_SIGNALS: Final = [
    member for member in signal.Signals if member.name in ("SIGINT", "SIGTERM", "SIGHUP", "SIGUSR1", "SIGUSR2")
]

inside = False
"""Whether this process is a fork of a worker."""
_own: Final[dict[int, os.stat_result]] = {}
_forking: Final = threading.local()


def descriptors() -> set[int]:
    """The descriptors that are open, without the standard streams."""
    return {fd for fd in this_process.descriptors() if fd > 2}


def keep_from_forks(fds: Iterable[int]) -> None:
    """Keep forks and subprocesses from inheriting *fds*."""
    for fd, status in _open(fds):
        _own[fd] = status
        os.set_inheritable(fd, False)


def ignore_signals() -> None:
    """Ignore signals to the process group, such as Ctrl-C. The application's handlers stay, except for SIGINT."""
    for number in _SIGNALS:
        if number == signal.SIGINT or (number != signal.SIGTERM and not this_process.handles(number)):
            signal.signal(number, _ignore)


def has_own_handler(number: int) -> bool:
    """Whether the application handles this signal in Python."""
    return callable(found := signal.getsignal(number)) and found is not _ignore


def _ignore(*_: object) -> None:
    """Do nothing. Unlike SIG_IGN, this is not inherited by subprocesses."""


def prepare(board: Scoreboard) -> None:
    """Register the cleanup that runs in every later fork of this worker."""
    for fd, status in _open(descriptors()):
        if stat.S_ISFIFO(status.st_mode):  # pipes to `multiprocessing` helpers, which exit once all are closed
            os.set_inheritable(fd, False)
    os.set_inheritable(board.fault_fd(), False)
    os.register_at_fork(before=_block, after_in_parent=_unblock, after_in_child=lambda: _clean(board))


def leave(error: BaseException | None) -> NoReturn:
    """Exit a fork that has returned from the handler or raised *error*, as Python would exit a script."""
    code: object = error.code if isinstance(error, SystemExit) else None if error is None else 1
    try:
        if error is not None and not isinstance(error, SystemExit):
            traceback.print_exception(error)
        elif not isinstance(code, int | None):
            sys.stderr.write(f"{code}\n")
        log.flush()
        sys.stdout.flush()
        sys.stderr.flush()
    finally:
        os._exit(code if isinstance(code, int) else 0 if code is None else 1)


def _open(fds: Iterable[int]) -> Iterator[tuple[int, os.stat_result]]:
    for fd in fds:
        with contextlib.suppress(OSError):
            yield fd, os.fstat(fd)


def _block() -> None:
    _forking.blocked = signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS)


def _unblock() -> None:
    signal.pthread_sigmask(signal.SIG_SETMASK, _forking.blocked)


def _clean(board: Scoreboard) -> None:
    global inside
    try:
        if inside:  # a fork of a fork inherits only the handler's own state
            return
        inside = True
        signal.set_wakeup_fd(-1)
        for number in _SIGNALS:
            if number in (signal.SIGINT, signal.SIGTERM) or signal.getsignal(number) is _ignore:
                signal.signal(number, signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL)
        faulthandler.disable()
        log.copy_to(None)
        board.close()
        same = [fd for fd, status in _open(_own) if os.path.samestat(status, _own[fd])]
        nothing = os.open(os.devnull, os.O_RDWR)
        for fd in (*same, *open_sockets()):
            os.dup2(nothing, fd, inheritable=False)
        os.close(nothing)
        forget_connections()
    finally:
        _unblock()
