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

from supervisor.core.db.connections.server_choice import open_sockets
from supervisor.core.runtime import log
from supervisor.core.runtime.platform import this_process
from supervisor.service.wire.scoreboard import Scoreboard
from supervisor.service.worker.frameworks.connections import forget_connections

# Looked up by name, because Windows lacks some of them and imports this module for `supervisor.testing`.
_SIGNALS: Final = [
    member for member in signal.Signals if member.name in ("SIGINT", "SIGTERM", "SIGHUP", "SIGUSR1", "SIGUSR2")
]

in_fork = False
"""Whether this process is a fork of a worker."""
_worker_fds: Final[dict[int, os.stat_result]] = {}
_forking: Final = threading.local()


def descriptors() -> set[int]:
    """The descriptors that are open, without the standard streams."""
    return {fd for fd in this_process.descriptors() if fd > 2}


def hide_fds_from_forks(fds: Iterable[int]) -> None:
    """Keep forks and subprocesses from inheriting *fds*."""
    for fd, status in _stat_open_fds(fds):
        _worker_fds[fd] = status
        os.set_inheritable(fd, False)


def ignore_signals() -> None:
    """Ignore signals to the process group, such as Ctrl-C. The application's handlers stay, except for SIGINT."""
    for signum in _SIGNALS:
        if signum == signal.SIGINT or (signum != signal.SIGTERM and not this_process.has_signal_handler(signum)):
            signal.signal(signum, _ignore)


def has_own_handler(signum: int) -> bool:
    """Whether the application handles this signal in Python."""
    return callable(handler := signal.getsignal(signum)) and handler is not _ignore


def _ignore(*_: object) -> None:
    """Do nothing. Unlike SIG_IGN, this is not inherited by subprocesses."""


def prepare(board: Scoreboard) -> None:
    """Register the cleanup that runs in every later fork of this worker."""
    for fd, status in _stat_open_fds(descriptors()):
        if stat.S_ISFIFO(status.st_mode):  # pipes to `multiprocessing` helpers, which exit once all are closed
            os.set_inheritable(fd, False)
    os.set_inheritable(board.faulthandler_fd(), False)
    os.register_at_fork(
        before=_block_signals, after_in_parent=_unblock_signals, after_in_child=lambda: _clean_up_fork(board)
    )


def exit_fork(error: BaseException | None) -> NoReturn:
    """Exit a fork that has returned from the handler or raised *error*, as Python would exit a script."""
    code: object = None if error is None else 1
    if isinstance(error, SystemExit):
        code = error.code
    try:
        if error is not None and not isinstance(error, SystemExit):
            traceback.print_exception(error)
        elif not isinstance(code, int | None):
            sys.stderr.write(f"{code}\n")
        log.flush()
        sys.stdout.flush()
        sys.stderr.flush()
    finally:
        if not isinstance(code, int):
            code = 0 if code is None else 1
        os._exit(code)


def _stat_open_fds(fds: Iterable[int]) -> Iterator[tuple[int, os.stat_result]]:
    for fd in fds:
        with contextlib.suppress(OSError):
            yield fd, os.fstat(fd)


def _block_signals() -> None:
    _forking.blocked = signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS)


def _unblock_signals() -> None:
    signal.pthread_sigmask(signal.SIG_SETMASK, _forking.blocked)


def _clean_up_fork(board: Scoreboard) -> None:
    global in_fork
    try:
        if in_fork:  # a fork of a fork inherits only the handler's own state
            return
        in_fork = True
        signal.set_wakeup_fd(-1)
        for signum in _SIGNALS:
            if signum in (signal.SIGINT, signal.SIGTERM) or signal.getsignal(signum) is _ignore:
                signal.signal(signum, signal.default_int_handler if signum == signal.SIGINT else signal.SIG_DFL)
        faulthandler.disable()
        log.copy_to(None)
        board.close()
        worker_fds = [fd for fd, status in _stat_open_fds(_worker_fds) if os.path.samestat(status, _worker_fds[fd])]
        null_fd = os.open(os.devnull, os.O_RDWR)
        for fd in (*worker_fds, *open_sockets()):
            os.dup2(null_fd, fd, inheritable=False)
        os.close(null_fd)
        forget_connections()
    finally:
        _unblock_signals()
