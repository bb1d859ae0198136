"""How a fork of the template becomes a program, and how the processes that this program starts become forks too.

The template forks twice, so the program becomes a child of the process that asked for it, which adopts orphans.
"""

import atexit
import ctypes
import fcntl
import importlib
import json
import os
import runpy
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import types
from collections.abc import Callable
from multiprocessing import util
from pathlib import Path
from typing import Any, Final, NoReturn

import uvloop

from tests.support import proc, warm
from tests.support.warm import Program

_HELPERS: Final = ("from multiprocessing.resource_tracker import main", "from multiprocessing.forkserver import main")
"""Parts of the code that multiprocessing starts a new interpreter for, in this order."""
_STARTS_OTHERS: Final = {
    *("bench", "demo", "doctor", "mcp", "--reload", "--rehearse"),
    *("SUPERVISOR_DASHBOARD_PORT", "SUPERVISOR_OUTBOX_URL", "SUPERVISOR_CONSUME_URL", warm.STARTS_OTHERS),
}
"""Words and variables of commands that start further programs."""
_SERVICES: Final = {"run", "pg_supervisor.tools.cli.attached"}
_STOPS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
_HIGH_FD: Final = 900


def serve(requests: socket.socket) -> None:
    """Fork a program for each request, and answer with its pid."""
    while program := Program.receive(requests):
        reader, writer = os.pipe()
        between = os.fork()
        if between == 0:
            pid = os.fork()
            if pid == 0:
                _become(program)
            os.write(writer, str(pid).encode())
            os._exit(0)
        os.waitpid(between, 0)
        for fd in (writer, *program.fds.values()):
            os.close(fd)
        # The pipe ends when the program has its session, its signals and its command line, as after an exec.
        with open(reader, "rb") as pipe:
            requests.send(pipe.read())


def _become(program: Program) -> NoReturn:
    code: Any = 1
    try:
        _take_over(program)
        _run(program)
        code = 0
    except SystemExit as leaving:
        code = leaving.code
        if isinstance(code, str):
            print(code, file=sys.stderr)
    except BaseException:
        sys.excepthook(*sys.exc_info())
    finally:
        try:
            threading._shutdown()
            atexit._run_exitfuncs()
            sys.stdout.flush()
            sys.stderr.flush()
        finally:
            os._exit(code if isinstance(code, int) else 1 if code else 0)


def _take_over(program: Program) -> None:
    """Make this process look as if it had just been started for *program*."""
    if program.new_session:
        os.setsid()
    for number in _STOPS:
        signal.signal(number, signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL)
    _set_command_line(program.words)
    for number, fd in {n: fcntl.fcntl(fd, fcntl.F_DUPFD, _HIGH_FD) for n, fd in program.fds.items()}.items():
        os.dup2(fd, number)
    kept = sorted(program.fds)
    for low, high in zip(kept, [*kept[1:], 4096], strict=True):
        os.closerange(low + 1, high)
    os.chdir(program.cwd)
    for name in os.environ.keys() - program.env.keys():
        del os.environ[name]
    os.environ.update(program.env)
    tempfile.tempdir = None  # it may have been found in another environment
    sys.path[:1] = [program.cwd, *filter(None, program.env.get("PYTHONPATH", "").split(os.pathsep))]
    by_line = warm.UNBUFFERED in program.env or os.isatty(1)
    sys.stdin = open(0, closefd=False)  # noqa: SIM115 - they live as long as the process
    sys.stdout = open(1, "w", closefd=False, buffering=1 if by_line else -1)  # noqa: SIM115
    sys.stderr = open(2, "w", closefd=False, buffering=1, errors="backslashreplace")  # noqa: SIM115
    for name, seconds in json.loads(program.env.get(warm.PATIENCE, "{}")).items():
        module, _, limit = name.rpartition(".")
        assert isinstance(getattr(importlib.import_module(module), limit), float), name
        setattr(sys.modules[module], limit, float(seconds))


def _run(program: Program) -> None:
    _, option, target, *arguments = sys.orig_argv = program.words
    sys.argv = [option, *arguments]
    if option == "-c":
        main = sys.modules["__main__"] = types.ModuleType("__main__")
        exec(target, vars(main))
        return
    words = {target, *arguments}
    is_service = words & _SERVICES and "--reload" not in words
    if _STARTS_OTHERS & (words | program.env.keys() if is_service else words):
        keep_template()
    elif is_service:
        _keep_spares()
    if "." in target and not hasattr(sys.modules.get(target.removeprefix("pg_")), "__path__"):
        sys.modules.pop(target.removeprefix("pg_"), None)  # it is run, not imported
    runpy.run_module(target, run_name="__main__", alter_sys=True)


def keep_template() -> None:
    """Keep a copy of this process as the template for all programs that it starts."""
    proc.adopt_orphans()
    _, template = _copy(serve)
    tree = Path(sys.modules["supervisor"].__path__[0]).resolve().parent
    warm.templates[os.getpid(), tree, True] = warm.templates[os.getpid(), tree, False] = template
    subprocess.Popen = warm.Popen
    uvloop.Loop.subprocess_exec = warm.subprocess_exec
    util.spawnv_passfds = lambda path, args, fds: warm.fork(tree, _helper(args, fds))


def _keep_spares() -> None:
    """Keep one copy of this process for each helper that multiprocessing starts. That leaves no extra process."""

    def wait(requests: socket.socket) -> None:
        if program := Program.receive(requests):
            _become(program)

    spares = {helper: _copy(wait) for helper in _HELPERS}
    start_anew = util.spawnv_passfds

    def spawn(path: bytes, args: list[str], fds: list[int]) -> int:
        wanted = next((helper for helper in spares if any(helper in word for word in args[1:])), None)
        if wanted is None:
            return start_anew(path, args, fds)
        pid, requests = spares.pop(wanted)
        with requests:
            _helper(args, fds).send(requests)
        return pid

    util.spawnv_passfds = spawn


def _helper(args: list[str], fds: list[int]) -> Program:
    words = [sys.executable, *args[args.index("-c") :]]  # newer versions of Python put arguments after the code
    return Program(words, dict(os.environ), os.getcwd(), False, {n: n for n in (0, 1, 2, *fds)})


def _copy(work: Callable[[socket.socket], None]) -> tuple[int, socket.socket]:
    """Fork a process that calls *work* with one end of a socket pair. Returns its pid and the other end."""
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    pid = os.fork()
    if pid == 0:
        try:
            ours.close()
            for number in _STOPS:  # they are meant for the program; this process ends with it
                signal.signal(number, signal.SIG_IGN)
            _set_command_line(["template"])
            work(theirs)
        finally:
            os._exit(0)
    theirs.close()
    return pid, ours


def _set_command_line(words: list[str]) -> None:
    """Change the command line that other processes see."""
    fields = Path("/proc/self/stat").read_text().rpartition(")")[2].split()
    start, end = int(fields[45]), int(fields[46]) - 1  # arg_start, and the last byte before arg_end
    ctypes.memmove(start, os.fsencode("\0".join(words)).ljust(end - start, b"\0"), end - start)
