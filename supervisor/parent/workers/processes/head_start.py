"""Starts the fork server before the parent has imported its own code, so that both import at the same time.

    parent        begin --> imports, settings, schema check --> allow_handler_import ----------> first worker
                    |                                              |                                 ^
    fork server     '-----> imports the worker's code --> waits ---'--> imports the handlers --> forks

Always true: no handler is imported before the parent asks for its first worker. A head start is optional: if it fails
or its fork server dies, that request starts a fork server in the usual way.

Elsewhere: which commands get one (cli/entry.py); the waiting side (worker/starting/go_ahead.py).
"""

import contextlib
import os
import signal
import socket
import sys
from multiprocessing import forkserver, resource_tracker
from typing import NamedTuple

from supervisor.patches.worker_processes import fork_server_pid
from supervisor.runtime.platform import has_proc, this_process
from supervisor.worker.starting import go_ahead as message
from supervisor.worker.starting.fork_hazards import breaks_fork_server
from supervisor.worker.starting.preload_names import PRELOAD, SPARE_BLOCKED_SIGNALS


class _WaitingServer(NamedTuple):
    """The socket on which a fork server waits, and the environment that it started with."""

    sock: socket.socket
    environment: dict[str, str]


_waiting: _WaitingServer | None = None


def can_fork() -> bool:
    """Whether workers come from a fork server here, and not from spare processes."""
    return has_proc() and not breaks_fork_server()


def python_path() -> str:
    """The PYTHONPATH with which a new interpreter finds the same modules as this one."""
    return os.pathsep.join(entry or os.getcwd() for entry in sys.path)


def start_resource_tracker() -> None:
    """Start the resource tracker of `multiprocessing` so that signals to the whole process group do not kill it."""
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, SPARE_BLOCKED_SIGNALS)
    try:
        resource_tracker.ensure_running()  # this unblocks SIGINT and SIGTERM here
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def begin() -> None:
    """Start a fork server that waits. This changes the environment for a moment, so there must be no other thread."""
    global _waiting
    if not can_fork():
        return
    with contextlib.suppress(OSError):  # such as no temporary directory, which the parent may still find a way around
        _waiting = _start()


def _start() -> _WaitingServer:
    this_process.raise_open_files_limit()
    start_resource_tracker()
    forkserver.set_forkserver_preload([PRELOAD])
    with contextlib.ExitStack() as undo:
        # cli/common.py adds this later, for the handlers. Newer versions of Python give the fork server a copy of
        # sys.path, which overrides PYTHONPATH.
        if os.getcwd() not in sys.path:
            sys.path.insert(0, os.getcwd())
            undo.callback(sys.path.remove, sys.path[0])
        parent_end, child_end = socket.socketpair()
        undo.enter_context(child_end)
        stdin = os.dup(message.STDIN)
        undo.callback(os.close, stdin)
        undo.callback(os.dup2, stdin, message.STDIN)
        os.dup2(child_end.fileno(), message.STDIN)
        for name, value in {"PYTHONPATH": python_path(), message.WAIT_VARIABLE: "1"}.items():
            undo.callback(_set_variable, name, os.environ.get(name))
            os.environ[name] = value
        # Ctrl-C reaches the whole process group, and would make the fork server print a traceback.
        undo.callback(
            signal.pthread_sigmask, signal.SIG_SETMASK, signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT])
        )
        forkserver.ensure_running()
        return _WaitingServer(parent_end, dict(os.environ))


def _set_variable(name: str, value: str | None) -> None:
    if value is None:
        del os.environ[name]
    else:
        os.environ[name] = value


def allow_handler_import() -> None:
    """Let the waiting fork server, if there is one, import the handlers with the present environment."""
    global _waiting
    waiting, _waiting = _waiting, None
    if waiting is not None:
        old_env = waiting.environment
        changed = [name for name in {*old_env, *os.environ} if old_env.get(name) != os.environ.get(name)]
        with waiting.sock, contextlib.suppress(ConnectionError):  # it has died, so multiprocessing starts another
            message.send(waiting.sock, {name: os.environ.get(name) for name in changed})


def cancel() -> None:
    """End the waiting fork server, if there is one. By itself, it would exit only after its imports."""
    global _waiting
    waiting, _waiting = _waiting, None
    if waiting is not None:
        waiting.sock.close()
        if (pid := fork_server_pid()) is not None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
