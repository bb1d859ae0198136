"""Forks workers, but not from this process.

A process with an event loop, sockets, TLS sessions and threads cannot be forked safely. Python's fork server is a clean
process with one thread, which has imported the worker's code and the handlers. Each worker is a fork of it and takes
about ten milliseconds. It shares the fork server's memory copy-on-write, and gets no descriptor of the parent but its
own socket and scoreboard.

    parent --request--> fork server --fork--> worker
       ^                     |
       '---- exit code ------'       by the sentinel; by the pidfd if the fork server itself is dead

The import of the handlers may open something that processes cannot share after a fork (a pool, a thread). Such a fork
server makes no workers. It is ended, and the next one imports only our own code. Each worker then imports the handlers
itself.

Always true: forking happens in a thread with a time limit, so a fork server that is stopped or swapped out cannot stop
the parent's loop. The parent notices a worker's death even if the fork server is gone, but may then not learn the exit
code.

Elsewhere: what is imported (worker/preload.py); what a worker does (worker/main.py); signals to a process that may be
gone, and how its end is noticed (process_handle.py).
"""

import asyncio
import contextlib
import ctypes
import json
import multiprocessing
import multiprocessing.process
import os
import signal
import socket
import sys
import types
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from multiprocessing import forkserver
from pathlib import Path
from typing import Any, Final

from supervisor import metrics
from supervisor.parent.workers.process_handle import ProcessHandle
from supervisor.runtime.log import get_logger
from supervisor.wire.channel import open_pair
from supervisor.wire.scoreboard import Scoreboard
from supervisor.worker.main import WorkerConfig, run_worker
from supervisor.worker.preload_names import (
    LATER_NAME,
    LIBRARIES_VARIABLE,
    METRICS_VARIABLE,
    MODULES_VARIABLE,
    PATH_VARIABLE,
    REPORT_NAME,
)

SPAWN_TIMEOUT_S: Final = 10.0
FIRST_TIMEOUT_S: Final = 120.0
_CODE_PATIENCE_S: Final = 0.5
_PR_SET_CHILD_SUBREAPER: Final = 36

log = get_logger("spawn")


class SpawnFailed(Exception):
    """No worker could be forked. The text says why."""


class Spawned:
    """A forked worker: its pid, the parent's ends of its socket and scoreboard, and a watch for its end."""

    def __init__(self, process: Any, handle: ProcessHandle, sock: socket.socket, board: Scoreboard) -> None:
        self.pid: int = process.pid
        self.sock = sock
        self.board = board
        self._process = process
        self._handle = handle
        self._watched = False
        self._patience: asyncio.TimerHandle | None = None

    def watch(self, on_exit: Callable[[int | None], None]) -> None:
        """Call *on_exit* once when the process is gone, with its exit code. Negative means a signal, None means
        unknown."""
        loop = asyncio.get_running_loop()
        sentinel: int = self._process.sentinel
        self._watched = True

        def gone() -> None:
            # The fork server reaps the process and writes its exit code. Wait for the code, but not for ever.
            timer = loop.call_later(_CODE_PATIENCE_S, finished)
            loop.add_reader(sentinel, finished)
            self._patience = timer

        def finished() -> None:
            loop.remove_reader(sentinel)
            if self._watched:
                self._watched = False
                if self._patience is not None:
                    self._patience.cancel()
                on_exit(self._exit_code())

        self._handle.watch(gone)

    def _exit_code(self) -> int | None:
        code: int | None = self._process.exitcode  # never blocks: the sentinel has the code or is at its end
        if code is not None and code != 255:
            return code
        # At end of file this is 255: the fork server is dead, and this process must reap the orphans.
        with contextlib.suppress(ChildProcessError):
            pid, status = os.waitpid(self.pid, os.WNOHANG)
            if pid == self.pid:
                return os.waitstatus_to_exitcode(status)
        return code

    def signal(self, number: int) -> None:
        """Send a signal. Does nothing if the process is gone."""
        self._handle.signal(number)

    def close(self) -> None:
        """Close the descriptors. Call this once the process is gone."""
        self.board.close()
        self._handle.close()
        with contextlib.suppress(ValueError):
            self._process.close()


class ForkServer:
    """Starts workers. One per parent.

    Args:
        libraries: Modules that workers need besides the handlers. Those that exist are imported once for all workers.
    """

    def __init__(self, handlers: tuple[str, ...], metrics_dir: str, libraries: tuple[str, ...] = ()) -> None:
        self._context = multiprocessing.get_context("forkserver")
        self._context.set_forkserver_preload(["supervisor.worker.preload"])
        # The fork server reads these variables. They are set now because there are no threads yet: setting a variable
        # while another thread reads one, as each host look-up does, can end the process with a segmentation fault.
        os.environ.update(
            {
                LIBRARIES_VARIABLE: json.dumps(libraries),
                METRICS_VARIABLE: metrics_dir,
                MODULES_VARIABLE: json.dumps(handlers),
                PATH_VARIABLE: os.environ.get(PATH_VARIABLE, os.environ.get("PYTHONPATH", "")),
                # The fork server is a new interpreter, which must find the same modules as this one.
                "PYTHONPATH": os.pathsep.join(entry or os.getcwd() for entry in sys.path),
            }
        )
        self._metrics_dir = metrics_dir
        self._report = Path(metrics_dir, REPORT_NAME)
        self._turn = asyncio.Lock()
        self._thread = ThreadPoolExecutor(max_workers=1, thread_name_prefix="spawn")
        self._proven: int | None = None  # the pid of a fork server that has forked a worker
        become_subreaper()

    async def spawn(self, config: WorkerConfig, entries: int) -> Spawned:
        """Fork a worker.

        Raises:
            SpawnFailed: the fork server did not fork one within SPAWN_TIMEOUT_S, or FIRST_TIMEOUT_S for its first
                worker.
        """
        async with self._turn:  # each spawn has a time limit of its own
            # Before its first fork, a fork server may still be importing handlers, which may take long.
            patience = SPAWN_TIMEOUT_S if self.pid is not None and self.pid == self._proven else FIRST_TIMEOUT_S
            forked = asyncio.get_running_loop().run_in_executor(self._thread, self._spawn, config, entries)
            try:
                async with asyncio.timeout(patience):
                    spawned = await asyncio.shield(forked)
            except TimeoutError as error:
                # The thread waits for the fork server. End that; the next spawn starts a new one.
                forked.add_done_callback(_discard)
                self.kill()
                raise SpawnFailed(f"the fork server did not answer within {patience:g} s") from error
            except asyncio.CancelledError:
                forked.add_done_callback(_discard)
                raise
            except Exception as error:
                raise SpawnFailed(f"the fork server failed: {error!r}") from error
            self._proven = self.pid
            return spawned

    def _spawn(self, config: WorkerConfig, entries: int) -> Spawned:
        spawned = self._fork(config, entries)
        if not self._report.exists():  # if there is a report, it is written before the first fork
            return spawned
        found = json.loads(self._report.read_text(encoding="utf-8"))
        self._report.unlink()
        if found["replaced"]:
            spawned.sock.close()
            spawned.close()
            self._replace()
            spawned = self._fork(config, entries)
        _log_open(found)
        return spawned

    def _replace(self) -> None:
        """End the fork server that has imported the handlers. The next one leaves the import to its workers."""
        pid = self.pid
        self.end()
        if pid is not None:
            os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)  # leaves the exit status for multiprocessing
        metrics.forget(self._metrics_dir, metrics.FORK_SERVER)  # from now on each worker counts its own import
        Path(self._metrics_dir, LATER_NAME).touch()

    def _fork(self, config: WorkerConfig, entries: int) -> Spawned:
        board = Scoreboard.create(entries)
        ours, theirs = open_pair()
        try:
            with _no_main_module():
                process = self._context.Process(
                    target=run_worker, args=(config, theirs, board), name=f"worker-{config.number}"
                )
                process.start()
            # This class watches for the end of the process. If it stayed registered, multiprocessing would take its
            # exit code at the next start, in this thread.
            multiprocessing.process._children.discard(process)  # type: ignore[attr-defined]
            pid = process.pid
            assert pid is not None
            handle = ProcessHandle(pid)
        except BaseException:
            ours.close()
            board.close()
            raise
        finally:
            theirs.close()
        board.close_fd()
        return Spawned(process, handle, ours, board)

    @property
    def pid(self) -> int | None:
        """The fork server's pid, or None if there is no fork server."""
        return getattr(forkserver._forkserver, "_forkserver_pid", None)

    def kill(self) -> None:
        """End a fork server that does not answer. The workers live on, and the next spawn starts another one."""
        log.error("fork_server.killed", pid=self.pid, reason="it did not answer")
        self.end()

    def end(self) -> None:
        """End the fork server, if there is one. It is a child of this process, so no other process can have its pid."""
        pid = self.pid
        if pid is not None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)


def _log_open(found: dict[str, Any]) -> None:
    """Log once what the import of the handlers left open, and what that costs."""
    if found["replaced"]:
        log.warning(
            "handlers.not_shared",
            open=found["open"],
            reason="the import of the handlers left open what processes cannot share after a fork",
            did="each worker imports the handlers itself",
            costs=f"each worker takes about {found['grown_mb']:.0f} MiB more, and {found['took_s']:.1f} s to start",
            remedy="open it in a function with @on_worker_start, which each worker calls after the fork",
        )
    else:
        log.warning(
            "handlers.server_at_import",
            open=found["open"],
            reason="the import of the handlers started a server, and only one process can use its address",
            did="left it in the fork server; workers do not have its threads",
            remedy="start it as a program of its own",
        )


def _discard(forked: asyncio.Future[Spawned]) -> None:
    """End a worker that was forked too late, when its spawn had already been given up."""
    if not forked.cancelled() and forked.exception() is None:
        spawned = forked.result()
        spawned.signal(signal.SIGKILL)
        spawned.sock.close()
        spawned.close()


@contextlib.contextmanager
def _no_main_module() -> Iterator[None]:
    """Hide this process's main module while multiprocessing prepares the start of a worker.

    Otherwise multiprocessing would import it again in every worker, to make its functions known there. It is the
    command line with all its imports. The worker needs none of it, since its target is in a normal module.
    """
    main = sys.modules["__main__"]
    blank = types.ModuleType("__main__")
    blank.__spec__ = None
    sys.modules["__main__"] = blank
    try:
        yield
    finally:
        sys.modules["__main__"] = main


def become_subreaper() -> None:
    """Adopt orphaned descendants (Linux): workers of a dead fork server, and processes that handlers have left."""
    with contextlib.suppress(OSError, AttributeError):
        ctypes.CDLL(None, use_errno=True).prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)


def reap_strangers(known: set[int]) -> int:
    """Reap adopted processes that have ended. Returns how many.

    The pids in *known* are left alone, because their owners need the exit status.
    """
    reaped = 0
    for pid in _zombie_children():
        if pid not in known:
            with contextlib.suppress(ChildProcessError):
                if os.waitpid(pid, os.WNOHANG)[0] == pid:
                    reaped += 1
    return reaped


def _zombie_children() -> list[int]:
    found = []
    try:
        with open(f"/proc/self/task/{os.getpid()}/children", encoding="ascii") as file:
            children = file.read().split()
    except OSError:
        return []
    for child in children:
        try:
            with open(f"/proc/{child}/stat", encoding="utf-8", errors="replace") as file:
                state = file.read().rpartition(")")[2].split()[0]
        except OSError:
            continue
        if state == "Z":
            found.append(int(child))
    return found
