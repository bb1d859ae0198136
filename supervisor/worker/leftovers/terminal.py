"""Keeps Ctrl-C from the processes that handlers start, so that their jobs can finish while the supervisor drains.

A terminal sends SIGINT to the whole process group of the supervisor. The worker stays in that group, because only
there can a handler read /dev/tty. If the worker has a terminal:

    a program               leads a session of its own. It keeps the standard streams, but has no /dev/tty
    a fork                  does nothing on SIGINT (forks.py)
    a process of `spawn`    has SIGINT blocked; so has a fork server of `multiprocessing`

The last two get no session, because their code may call `os.setsid`, which fails in the leader of a group. A group
without a session would not do for a program: the terminal would stop it when it reads.

Always true: a program for which the handler names a process group gets that group. A program that a library starts
from C stays in the worker's.

Elsewhere: wrapping the functions that start programs, and ending programs at the deadline of a drain (programs.py).
"""

import contextlib
import os
import signal
from collections.abc import Callable
from typing import Any

_NEW_SESSION, _PROCESS_GROUP, _PREEXEC_FN = 15, 16, 21  # among the arguments of subprocess._fork_exec

attached = False
"""Whether this process is a worker that has a controlling terminal, or a fork of one."""


def notice() -> None:
    """Find out whether this worker has a controlling terminal."""
    global attached
    with contextlib.suppress(OSError):  # it has none
        os.close(os.open("/dev/tty", os.O_RDONLY | os.O_NONBLOCK))
        attached = True


def fork_exec_apart(start: Callable[..., int], /, *arguments: Any) -> int:
    """Call *start*, which is `subprocess._fork_exec`, so that the program leads a session."""
    changed = list(arguments)
    if changed[_PREEXEC_FN] is not None and changed[_PROCESS_GROUP] == -1:
        changed[_PREEXEC_FN] = _then_apart(changed[_PREEXEC_FN])
    elif changed[_PROCESS_GROUP] == -1:
        changed[_NEW_SESSION] = True
    return start(*changed)


def spawn_apart(start: Callable[..., int], /, *arguments: Any, **options: Any) -> int:
    """Call *start*, which is `os.posix_spawn`, so that the program leads a session."""
    if "setpgroup" not in options:
        with contextlib.suppress(NotImplementedError):  # this C library cannot
            return start(*arguments, **{**options, "setsid": True})
    return start(*arguments, **options)


def loop_options_apart(options: dict[str, Any]) -> dict[str, Any]:
    """Change the *options* with which an event loop starts a program, so that the program leads a session."""
    if options.get("preexec_fn") is None:
        return {**options, "start_new_session": True}
    return {**options, "preexec_fn": _then_apart(options["preexec_fn"])}


def with_sigint_blocked(start: Callable[..., int], /, *arguments: Any, **options: Any) -> int:
    """Call *start* so that its process inherits a blocked SIGINT."""
    before = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT])
    try:
        return start(*arguments, **options)
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


def _then_apart(preexec_fn: Callable[[], object]) -> Callable[[], None]:
    """Begin the session after *preexec_fn*. That may begin a session or a group itself, which a leader cannot."""

    def both() -> None:
        preexec_fn()
        with contextlib.suppress(PermissionError):  # it has done so
            os.setsid()

    return both
