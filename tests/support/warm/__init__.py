"""Starts Python programs as forks of a process that has imported the service: the template.

The import is most of what a short command costs. `Popen`, `run` and `subprocess_exec` work like those of the
standard library. They fork `python -c ...` and `python -m ...` of this repository's modules, and start all else anew.

Each tree has templates of its own, such as those of other releases (tests/upgrade/releases.py). The cost of a fork
grows with the template's memory. So plain services and commands come from a lean template, which is half as large.

Always true: a program is started anew if its import could have another result: with two trees or a
sitecustomize.py on its path, or with other values of variables that are read at the start. With TEST_FULL=1, every
program is started anew.

Elsewhere: what the template prepares (__main__.py); how a fork becomes the program (forks.py).
"""

import asyncio
import atexit
import inspect
import json
import os
import socket
import subprocess
import sys
import threading
from asyncio.unix_events import _UnixSubprocessTransport
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

ROOT: Final = Path(__file__).resolve().parents[3]
# What Python, the C library and other libraries read when they start. All else is read later.
_READ_AT_START: Final = (
    "PYTHON",
    "LD_",
    "MALLOC_",
    "GLIBC_",
    "LANG",
    "LC_",
    "TZ",
    "PROMETHEUS_",
    "OTEL_PYTHON_",
    "_TYPER_",
)
UNBUFFERED: Final = "PYTHONUNBUFFERED"
_PACKAGES: Final = ("supervisor", "pg_supervisor", "bench", "tests")
_MOST_BYTES: Final = 1_000_000
_MOST_FDS: Final = 16
PATIENCE: Final = "TEST_PATIENCE"
"""Names a variable of a command: JSON of limits in seconds, by module and name, that short forms do not wait out."""
STARTS_OTHERS: Final = "TEST_STARTS_OTHERS"
"""Names a variable of a service that will replace its fork server. If it is set, the new ones are forks too."""
LEAN: Final = "lean"
_NEEDS_MORE: Final = {
    *("demo", "doctor", "mcp", "dashboard", "relay", "consume"),
    *("SUPERVISOR_DASHBOARD_PORT", "SUPERVISOR_OUTBOX_URL", "SUPERVISOR_CONSUME_URL"),
}
"""Words and variables of commands that would import more than the lean template has."""
_ROOM: Final = "-" * 1000  # in the template's command line, so that a fork can write its own over it

_PlainPopen: Final = subprocess.Popen
_started_anew: Final = _PlainPopen._execute_child
_one_at_a_time: Final = threading.Lock()


class Program(NamedTuple):
    """What a fork becomes. *fds* maps each number of a descriptor in the program to its number in this process."""

    words: list[str]
    env: dict[str, str]
    cwd: str
    new_session: bool
    fds: dict[int, int]

    def send(self, to: socket.socket) -> None:
        to.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _MOST_BYTES)
        socket.send_fds(to, [json.dumps([*self[:-1], list(self.fds)]).encode()], list(self.fds.values()))

    @classmethod
    def receive(cls, requests: socket.socket) -> Program | None:
        """The next program; None if the other end is closed."""
        data, fds, _, _ = socket.recv_fds(requests, _MOST_BYTES, _MOST_FDS)
        if not data:
            return None
        *fields, numbers = json.loads(data)
        return cls(*fields, dict(zip(numbers, fds, strict=True)))


class Popen(subprocess.Popen[Any]):
    """As subprocess.Popen. This process must adopt orphans: that makes the fork its child."""

    def _execute_child(self, args: Any, *rest: Any) -> None:
        _, _, *names = inspect.signature(_started_anew).parameters
        given = dict(zip(names, rest, strict=True))
        words = [str(word) for word in args] if isinstance(args, list | tuple) else []
        env = {str(name): str(value) for name, value in (os.environ if given["env"] is None else given["env"]).items()}
        cwd = Path(given["cwd"] or ".").resolve()
        tree = cwd if (cwd / "supervisor").exists() else ROOT
        plain = not any(given[name] for name in ("executable", "preexec_fn", "shell"))
        plain = plain and given["gid"] is given["uid"] is given["gids"] is None and given["umask"] < 0
        if not (plain and _is_ours(words) and _as_here(env, tree)):
            _started_anew(self, args, *rest)
            return
        standard = (given["p2cread"], given["c2pwrite"], given["errwrite"])
        fds = {number: number if fd == -1 else fd for number, fd in enumerate(standard)}
        fds |= {fd: fd for fd in given["pass_fds"]}
        self.pid = fork(tree, Program(words, env, str(cwd), bool(given["start_new_session"]), fds))
        self._child_created = True
        self._close_pipe_fds(  # type: ignore[attr-defined]
            *(given[name] for name in ("p2cread", "p2cwrite", "c2pread", "c2pwrite", "errread", "errwrite"))
        )


def run(
    words: Sequence[str], *, input: str | None = None, timeout: float | None = None, check: bool = False, **given: Any
) -> subprocess.CompletedProcess[Any]:
    """As subprocess.run with its output captured."""
    given.setdefault("stdin", subprocess.DEVNULL if input is None else subprocess.PIPE)
    with Popen(words, stdout=subprocess.PIPE, stderr=subprocess.PIPE, **given) as process:
        try:
            out, err = process.communicate(input, timeout=timeout)
        except BaseException:
            process.kill()
            raise
    done = subprocess.CompletedProcess(words, process.returncode, out, err)
    if check:
        done.check_returncode()
    return done


class _Transport(_UnixSubprocessTransport):
    def _start(self, args: Any, **given: Any) -> None:
        from supervisor.core.runtime.platform.system_calls import pidfd_open  # earlier releases import this module too

        self._proc = process = Popen(args, **given)
        loop, ended = self._loop, pidfd_open(process.pid)

        def exited() -> None:
            loop.remove_reader(ended)
            os.close(ended)
            self._process_exited(process.wait())

        loop.add_reader(ended, exited)


async def subprocess_exec(
    loop: asyncio.AbstractEventLoop, make_protocol: Any, *words: str, stdin: Any, stdout: Any, stderr: Any, **given: Any
) -> tuple[_Transport, Any]:
    """Replaces the method of this name of an event loop."""
    protocol, connected = make_protocol(), loop.create_future()
    transport = _Transport(loop, protocol, words, False, stdin, stdout, stderr, 0, waiter=connected, **given)
    await connected
    return transport, protocol


def _is_ours(words: list[str]) -> bool:
    return words[:2] == [sys.executable, "-c"] or (
        words[:2] == [sys.executable, "-m"] and words[2].split(".")[0] in _PACKAGES
    )


def _as_here(env: dict[str, str], tree: Path) -> bool:
    """Whether an import in this environment gives what the template of *tree* has."""
    if os.environ.get("TEST_FULL"):
        return False

    def read_at_start(variables: dict[str, str]) -> dict[str, str]:
        # A fork keeps the template's hash seed in place of the database's. A test that needs that sets PYTHONHASHSEED.
        has_database_seed = "_SUPERVISOR_USERS_HASH_SEED" in variables
        left_out = (UNBUFFERED, "PYTHONPATH", *(["PYTHONHASHSEED"] if has_database_seed else []))
        return {
            name: value for name, value in variables.items() if name.startswith(_READ_AT_START) and name not in left_out
        }

    # Further modules may be found there, but no other service.
    places = [Path(place) for place in env.get("PYTHONPATH", "").split(os.pathsep) if place]
    others = [place for place in places if place.resolve() != tree and (place / "supervisor").exists()]
    customized = any((place / "sitecustomize.py").exists() for place in places)  # a fork would not import it
    return not others and not customized and read_at_start(env) == read_at_start(dict(os.environ))


templates: Final[dict[tuple[int, Path, bool], socket.socket]] = {}
"""The socket to each template, by the pid of the process that may use it, its tree, and whether it is lean."""


def fork(tree: Path, program: Program) -> int:
    """Start *program* from the template of *tree*, and return its pid."""
    is_command = program.words[1:3] in (["-m", "supervisor"], ["-m", "pg_supervisor"])
    lean = is_command and not _NEEDS_MORE & {*program.words, *program.env}
    with _one_at_a_time:
        template = _template(tree, lean)
        try:
            program.send(template)
            answer = template.recv(100)
        except BaseException:  # such as a test's timeout. The next caller would take this answer for its own pid
            templates.pop((os.getpid(), tree, lean)).close()
            raise
    if not answer:
        raise RuntimeError("the template has ended")
    return int(answer)


def _template(tree: Path, lean: bool) -> socket.socket:
    """Start this template of *tree* if there is none. It ends when its socket is closed."""
    key = (os.getpid(), tree, lean)
    if key not in templates:
        ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with theirs:
            process = _PlainPopen(
                [sys.executable, "-m", __name__, str(theirs.fileno()), LEAN if lean else "whole", _ROOM],
                cwd=tree,
                pass_fds=[theirs.fileno()],
                stdin=subprocess.DEVNULL,
            )
        templates[key] = ours
        atexit.register(process.wait, 10)
        atexit.register(ours.close)
    return templates[key]
