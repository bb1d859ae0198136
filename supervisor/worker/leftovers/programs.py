"""Ends the programs that a run has started when the run is stopped, and all others when the worker ends.

    a run starts a program --> it has the run's mark, and so have its children (wire/program_marks.py)
    the run is stopped     --> SIGTERM, and SIGKILL a moment later; the run ends only when they are gone
    the worker ends        --> the same for all marks of the worker; after a death, the parent kills them

A program inherits its mark, so the worker takes the mark itself for the moment of the start. A fork sets its own.
What a library starts from C has the worker's mark. So have the processes of pools: other jobs may use them too, and a
pool does not survive their death.

The mark is a limit of the process, so a program that resets its limits is missed, as is one that may not be signalled.

Where marks are not inherited (runtime/platform/marks.py), a program gets a session of its own and is noted after its
start. What a library starts from C has no mark there.

Always true: a call that waits for a program raises CancelledError if the program is ended for its run. So a handler
that ignores exit codes does not go on with half of the work.

Elsewhere: programs that are meant to stay (model/outlive.py); the end of such a run (worker/run.py).
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import itertools
import multiprocessing.util
import operator
import os
import signal
import subprocess
import sys
import threading
import time
import traceback
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import Future
from typing import TYPE_CHECKING, Any, Final, cast

from supervisor.model.outlive import outlived
from supervisor.runtime import log
from supervisor.runtime.platform.marks import way
from supervisor.wire import program_marks

if TYPE_CHECKING:
    from supervisor.worker.run import Run

GRACE_S: Final = 1.0
"""From SIGTERM to SIGKILL."""
SHORT_GRACE_S: Final = 0.25
"""The same at the deadline of a drain."""
_LOOK_EVERY_S: Final = 0.05
_NEW_SESSION, _PROCESS_GROUP, _PREEXEC_FN = 15, 16, 21  # among the arguments of subprocess._fork_exec
_POOLS: Final = ("concurrent.futures.process", "multiprocessing.pool", "loky.process_executor")
_HELPERS: Final = ("multiprocessing.forkserver", "multiprocessing.resource_tracker", "loky.backend.resource_tracker")

logger = log.get_logger("worker")


class _Marks:
    """The marks of this process: its own, and those that it gives to programs."""

    def __init__(self, marks: range) -> None:
        self.all = marks
        self.own = marks[0]
        self.way = way()
        self.none = self.way.unmarked()
        self.in_fork = False
        self.turn = threading.RLock()
        """Held while this process has the mark of a program. No hook of a fork may wait for it."""
        self._noting = threading.Lock()
        self._runs = itertools.count()

    def note(self, pid: int, mark: int) -> None:
        """Give *mark* to a program that has started. A failure must not hide it from the code that waits for it."""
        try:
            self.way.note(pid, mark)
        except OSError as error:
            logger.warning(
                "programs.not_followed",
                reason=f"program {pid} cannot be noted: {error}",
                did="leaves it running when its run or worker ends",
                remedy="see that SUPERVISOR_RUN_DIR is writable, and that descriptors are left",
            )

    def for_run(self) -> int:
        return self.all[1 + next(self._runs) % (len(self.all) - 1)]

    def for_program(self) -> int:
        """The mark of a program that the caller starts."""
        stays = outlived.get()
        if stays == "worker":
            return self.none
        run = running()
        if stays or run is None or self.in_fork or _for_all_jobs():
            return self.own
        with self._noting:
            run.programs = run.programs or Programs(self.for_run)
        return run.programs.marks[-1]


_marks: _Marks | None = None
_loop: asyncio.AbstractEventLoop | None = None
_forking: Final = threading.local()


class Programs:
    """The programs of one run."""

    def __init__(self, new_mark: Callable[[], int]) -> None:
        self._new_mark = new_mark
        self.marks = [new_mark()]
        self.ended: list[int] = []
        """The pids of those that were told to end."""
        self._endings: list[Future[None]] = []

    def end(self, run: Run) -> None:
        """Begin to end those that run now. The handler may start further ones, to clean up."""
        mark = self.marks[-1]
        self.marks.append(self._new_mark())
        pids = program_marks.marked(range(mark, mark + 1))
        if pids and _loop is not None:
            self.ended += pids
            program_marks.send(pids, signal.SIGTERM)
            grace_s = SHORT_GRACE_S if run.stop_reason == "drain" else GRACE_S
            self._endings.append(asyncio.run_coroutine_threadsafe(_until_gone(range(mark, mark + 1), grace_s), _loop))
            logger.info("programs.ended", **run.log_fields(), pids=pids[:20], reason=run.stop_reason)

    async def gone(self, run: Run) -> None:
        """End the rest, because the handler has returned. Returns when all have ended."""
        self.end(run)
        await asyncio.gather(*map(asyncio.wrap_future, self._endings))
        for mark in self.marks:  # a program may have been just starting when the others were told
            program_marks.kill(range(mark, mark + 1))


def running() -> Run | None:
    """The run to which the calling task or thread belongs, unless it has ended."""
    run = cast("Run | None", log.owner())
    return run if run is not None and any(one.outcome is None for one in run.together or (run,)) else None


def wrap_starts() -> None:
    """Wrap the functions that start programs. Call it before the handlers are imported, which may bind their names."""
    popen: Any = subprocess.Popen
    # Not all of Popen: that then waits for a pipe, which the fork of another job may hold open.
    vars(subprocess)["_fork_exec"] = _marking(vars(subprocess)["_fork_exec"], _fork_exec_apart)
    popen.wait, popen.communicate = _waiting(popen.wait), _waiting(popen.communicate)
    os.posix_spawn, os.posix_spawnp = _marking(os.posix_spawn, _spawn_apart), _marking(os.posix_spawnp, _spawn_apart)
    os.system = functools.wraps(os.system)(functools.partial(_system, os.system))
    if way().inherited:
        multiprocessing.util.spawnv_passfds = _marking(multiprocessing.util.spawnv_passfds)
    else:  # that function cannot begin a session, but the one that it calls can
        below = vars(sys.modules["_posixsubprocess"])
        below["fork_exec"] = _marking(below["fork_exec"], _fork_exec_apart)
    os.register_at_fork(before=_before_fork, after_in_child=_in_fork)


def follow(marks: range) -> None:
    """Give *marks* to the programs that this worker starts from now on."""
    global _marks
    found = _Marks(marks)
    try:
        found.way.take(found.own)
    except (OSError, ValueError) as error:
        logger.warning(
            "programs.not_followed",
            reason=f"the limit of file locks cannot be set: {error}",
            did="leaves the programs that handlers start running when their run or worker ends",
            remedy="start the service with `ulimit -x unlimited`",
        )
    else:
        _marks = found


def use_loop(loop: asyncio.AbstractEventLoop) -> None:
    """Let *loop* wait for the programs of stopped runs."""
    global _loop
    _loop = loop
    if not way().inherited:  # uvloop starts programs from C, and on macOS without the hooks of a fork
        vars(loop).update({name: _noting(getattr(loop, name)) for name in ("subprocess_exec", "subprocess_shell")})


def end_all(grace_s: float) -> None:
    """End the programs of this worker, which is about to exit."""
    if _marks is None or not (pids := program_marks.marked(_marks.all)):
        return
    program_marks.send(pids, signal.SIGTERM)
    logger.info("programs.ended", pids=pids[:20], reason="their worker ends")
    for _ in _waits(_marks.all, grace_s):
        time.sleep(_LOOK_EVERY_S)


async def _until_gone(marks: range, grace_s: float) -> None:
    for _ in _waits(marks, grace_s):
        await asyncio.sleep(_LOOK_EVERY_S)


def _waits(marks: range, grace_s: float) -> Iterator[None]:
    """Yield for as long as programs with *marks* run. After *grace_s*, kill them."""
    deadline = time.monotonic() + grace_s
    while program_marks.marked(marks):
        if time.monotonic() >= deadline:
            program_marks.kill(marks)
            return
        yield


def _for_all_jobs() -> bool:
    """Whether a pool or a helper of `multiprocessing` is starting the process."""
    modules = (str(frame.f_globals.get("__name__")) for frame, _ in traceback.walk_stack(sys._getframe()))
    # The worker itself was called by a fork server.
    inner = itertools.takewhile(lambda module: module != "supervisor.worker.starting.boot", modules)
    return any(module.endswith(_POOLS + _HELPERS) for module in inner)


def _marking(start: Callable[..., int], apart: Callable[..., int] = operator.call) -> Any:
    """Wrap *start*, which returns a pid. *apart* calls it so that the program leads a session, if that is possible."""

    @functools.wraps(start)
    def marking(*arguments: Any, **options: Any) -> Any:
        if _marks is None:
            return start(*arguments, **options)
        mark = _marks.for_program()
        if not _marks.way.inherited and mark != _marks.none:
            pid = apart(start, *arguments, **options)
            _marks.note(pid, mark)
            return pid
        with _marks.turn:
            _marks.way.take(mark)
            try:
                return start(*arguments, **options)
            finally:
                _marks.way.take(_marks.own)

    return marking


def _fork_exec_apart(start: Callable[..., int], /, *arguments: Any) -> int:
    # A `preexec_fn` may begin a session or a group itself, which a leader cannot.
    if arguments[_PROCESS_GROUP] == -1 and arguments[_PREEXEC_FN] is None:
        arguments = (*arguments[:_NEW_SESSION], True, *arguments[_NEW_SESSION + 1 :])
    return start(*arguments)


def _spawn_apart(start: Callable[..., int], /, *arguments: Any, **options: Any) -> int:
    if "setpgroup" not in options:
        with contextlib.suppress(NotImplementedError):  # this C library cannot
            return start(*arguments, **{**options, "setsid": True})
    return start(*arguments, **options)


def _noting(start: Callable[..., Awaitable[tuple[asyncio.SubprocessTransport, Any]]]) -> Any:
    """Wrap a method with which an event loop starts a program."""

    async def noting(*arguments: Any, **options: Any) -> Any:
        if _marks is None or (mark := _marks.for_program()) == _marks.none:
            return await start(*arguments, **options)
        if options.get("preexec_fn") is None:
            options["start_new_session"] = True
        transport, protocol = await start(*arguments, **options)
        _marks.note(transport.get_pid(), mark)
        return transport, protocol

    return noting


def _waiting(wait: Callable[..., Any]) -> Any:
    @functools.wraps(wait)
    def waiting(process: subprocess.Popen[Any], *arguments: Any, **options: Any) -> Any:
        run = running()
        if run is None or run.programs is None or process.pid in run.programs.ended:
            return wait(process, *arguments, **options)
        programs, answer = run.programs, wait(process, *arguments, **options)
        if process.pid in programs.ended:
            run.check_whole()
        return answer

    return waiting


def _system(system: Callable[[Any], int], command: Any) -> int:
    """Do what `os.system` does, but with a start that is apart from the wait."""
    if _marks is None:
        return system(command)
    code = subprocess.Popen(command, shell=True, close_fds=False, restore_signals=False).wait()  # noqa: S602
    return code << 8 if code >= 0 else -code


def _before_fork() -> None:
    if _marks is not None:
        _forking.mark = _marks.for_program()


def _in_fork() -> None:
    if _marks is not None:
        _marks.own, _marks.in_fork, _marks.turn = _forking.mark, True, threading.RLock()
        _marks.way.take(_marks.own)
        _marks.note(os.getpid(), _marks.own)
