"""Common code for the two ways to start a worker: a fork server (fork_server.py) or a spare process (spare.py).

Always true: a start runs in a thread with a timeout, so a stopped or swapped-out process cannot block the parent's
event loop.

Elsewhere: signalling a process that may have exited, and detecting its exit (core/runtime/platform/process_handle.py).
"""

import abc
import asyncio
import contextlib
import json
import multiprocessing.util
import os
import signal
import socket
import sys
import tempfile
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from multiprocessing import resource_tracker
from multiprocessing.process import BaseProcess
from typing import Any, ClassVar, Final

from supervisor.core import patches
from supervisor.core.patches import worker_processes
from supervisor.core.runtime import inherited_seed
from supervisor.core.runtime.log import get_logger
from supervisor.core.runtime.platform import this_process
from supervisor.core.runtime.platform.packets import open_pair
from supervisor.core.runtime.platform.process_handle import ProcessHandle
from supervisor.core.runtime.this_worker import RunOptions
from supervisor.service.parent.workers.processes.working_directory import WorkingDirectory
from supervisor.service.wire import subprocess_tags
from supervisor.service.wire.scoreboard import Scoreboard
from supervisor.service.wire.worker_config import WorkerConfig
from supervisor.service.worker.starting.preload_names import (
    LIBRARIES_VARIABLE,
    METRICS_VARIABLE,
    MODULES_VARIABLE,
    OPTIONS_VARIABLE,
    PATH_VARIABLE,
    SPARE_BLOCKED_SIGNALS,
)

SPAWN_TIMEOUT_S: Final = 10.0
FIRST_TIMEOUT_S: Final = 120.0
_EXIT_CODE_TIMEOUT_S: Final = 0.5
_MAX_TMPDIR_BYTES: Final = 70
"""The path of a socket has at most 103 bytes on some systems, and `multiprocessing` adds 32 to this directory."""
_SHORT_TMPDIR: Final = "/tmp"  # noqa: S108 - `multiprocessing` creates a private directory in it

log = get_logger("spawn")


class SpawnFailed(Exception):
    """No worker could be started. The text says why."""


class SpawnerLost(SpawnFailed):
    """No worker can ever be started again, because a file in *directory* has been removed."""

    def __init__(self, what: str, directory: str) -> None:
        super().__init__(
            f"no worker can start any more, because {what} has been removed. Restart the supervisor, and exclude "
            f"{os.path.dirname(directory)} from cleanups"
        )


class SpawnedProcess:
    """A started worker: its pid, the parent's ends of its sockets, its scoreboard, and its process handle."""

    def __init__(
        self, process: Any, handle: ProcessHandle, sock: socket.socket, board: Scoreboard, stack_socket: socket.socket
    ) -> None:
        self.pid: int = process.pid
        self.sock = sock
        self.board = board
        self.stack_socket = stack_socket
        """For requests for the stacks of jobs. The companion runs no jobs, and uses it for its own messages."""
        self._process = process
        self._handle = handle
        self._watched = False
        self._exit_code_timer: asyncio.TimerHandle | None = None

    def watch(self, on_exit: Callable[[int | None], None]) -> None:
        """Call *on_exit* once with the exit code, which is negative for a signal and None if unknown."""
        loop = asyncio.get_running_loop()
        sentinel: int = self._process.sentinel
        self._watched = True

        def await_exit_code() -> None:
            # The fork server reaps the process and writes its exit code. Wait for the code, but not for ever.
            self._exit_code_timer = loop.call_later(_EXIT_CODE_TIMEOUT_S, report_exit)
            loop.add_reader(sentinel, report_exit)

        def report_exit() -> None:
            loop.remove_reader(sentinel)
            if self._watched:
                self._watched = False
                if self._exit_code_timer is not None:
                    self._exit_code_timer.cancel()
                on_exit(self._exit_code())

        self._handle.watch(report_exit if self._handle.is_child else await_exit_code)

    def _exit_code(self) -> int | None:
        code: int | None = self._process.exitcode  # never blocks: the sentinel has the code or is at EOF
        if code is not None and code != 255:
            return code
        # At end of file this is 255: the fork server is dead, and this process must reap the orphans.
        with contextlib.suppress(ChildProcessError):
            pid, status = os.waitpid(self.pid, os.WNOHANG)
            if pid == self.pid:
                return os.waitstatus_to_exitcode(status)
        return code

    def wait(self, timeout_s: float) -> bool:
        """Whether the process ends within *timeout_s*. Not for a process that is watched."""
        self._process.join(timeout_s)
        return self._process.exitcode is not None

    def signal(self, signum: int) -> None:
        """Send a signal. Does nothing if the process is gone."""
        self._handle.signal(signum)

    def signal_thread(self, signum: int, thread: int) -> None:
        """Send a signal that this thread handles, where the system can do that."""
        self._handle.signal_thread(signum, thread)

    def close(self) -> None:
        """Close the descriptors. Call this once the process is gone."""
        self.sock.close()
        self.stack_socket.close()
        self.board.close()
        self._handle.close()
        with contextlib.suppress(ValueError):
            self._process.close()


class Spawner(abc.ABC):
    """Starts workers. One per parent.

    Args:
        libraries: Modules that workers need besides the handlers. Those that exist are imported beforehand.
    """

    _PROCESS_NAME: ClassVar[str]
    """What error messages call the process that workers are started from."""

    def __init__(
        self, handlers: tuple[str, ...], metrics_dir: str, libraries: tuple[str, ...], options: RunOptions
    ) -> None:
        # worker/starting/preload.py reads these. They are set now because there are no threads yet: setting a variable
        # while another thread reads one, as each host look-up does, can end the process with a segmentation fault.
        os.environ.update(
            {
                OPTIONS_VARIABLE: json.dumps(options),
                LIBRARIES_VARIABLE: json.dumps(libraries),
                METRICS_VARIABLE: metrics_dir,
                MODULES_VARIABLE: json.dumps(handlers),
                PATH_VARIABLE: os.environ.get(PATH_VARIABLE, os.environ.get("PYTHONPATH", "")),
                patches.VARIABLE: ",".join(patches.switched_off()),
                "PYTHONPATH": os.pathsep.join(entry or os.getcwd() for entry in sys.path),
            }
        )
        inherited_seed.reserve()
        self._directory = WorkingDirectory()
        self._metrics_dir = metrics_dir
        self._spawn_lock = asyncio.Lock()
        self._thread = ThreadPoolExecutor(max_workers=1, thread_name_prefix="spawn")
        self._warm_server_pid: int | None = None  # the pid of a fork server that has forked a worker
        _choose_socket_directory()
        this_process.raise_open_files_limit()
        subprocess_tags.set_directory(metrics_dir)

    async def spawn(self, config: WorkerConfig, entries: int) -> SpawnedProcess:
        """Start a worker.

        Raises:
            SpawnFailed: there was none within SPAWN_TIMEOUT_S, or FIRST_TIMEOUT_S for the first of a fork server.
            SpawnerLost: there never will be one.
        """
        async with self._spawn_lock:  # each spawn has a time limit of its own
            self._directory.repair()
            self._check_run_directory()
            # Before its first fork, a fork server may still be importing handlers, which may take long.
            timeout_s = (
                SPAWN_TIMEOUT_S if self.pid is not None and self.pid == self._warm_server_pid else FIRST_TIMEOUT_S
            )
            future = asyncio.get_running_loop().run_in_executor(self._thread, self._spawn, config, entries)
            try:
                async with asyncio.timeout(timeout_s):
                    spawned = await asyncio.shield(future)
            except TimeoutError as error:
                # The thread is blocked on the fork server or spare. Kill that process; the next spawn starts a new one.
                future.add_done_callback(_discard)
                self.kill()
                raise SpawnFailed(f"{self._PROCESS_NAME} did not answer within {timeout_s:g} s") from error
            except asyncio.CancelledError:
                future.add_done_callback(_discard)
                raise
            except SpawnerLost:
                raise
            except BrokenPipeError as error:  # multiprocessing then gives neither a pid nor an exit code
                raise SpawnFailed(
                    f"the new worker or {self._PROCESS_NAME} ended before it had read the settings"
                ) from error
            except Exception as error:
                is_too_long = "AF_UNIX path too long" in str(error)
                remedy = f". Set TMPDIR to a path of at most {_MAX_TMPDIR_BYTES} bytes" if is_too_long else ""
                raise SpawnFailed(f"{self._PROCESS_NAME} failed: {error!r}{remedy}") from error
            self._warm_server_pid = self.pid
            return spawned

    def _check_run_directory(self) -> None:
        if not os.path.isdir(self._metrics_dir):
            raise SpawnerLost("the supervisor's folder in SUPERVISOR_RUN_DIR", self._metrics_dir)

    def kill(self) -> None:
        """Kill the fork server or spare, because it is unresponsive."""
        log.error("fork_server.killed", pid=self.pid, reason="it did not answer")
        self.end()

    @abc.abstractmethod
    def _spawn(self, config: WorkerConfig, entries: int) -> SpawnedProcess:
        """Start a worker. This is called in the thread."""

    @property
    @abc.abstractmethod
    def pid(self) -> int | None:
        """The pid of the fork server or spare, or None if there is none."""

    @abc.abstractmethod
    def end(self) -> None:
        """Kill the fork server or spare. Workers keep running, and the next spawn starts a new one."""


def _choose_socket_directory() -> None:
    """Keep the sockets of `multiprocessing`, also those in workers, out of a long TMPDIR. Call it before any thread.

    Python does that itself, but underestimates the length of their names by four bytes.
    """
    usual = tempfile.gettempdir()
    if len(os.fsencode(usual)) > _MAX_TMPDIR_BYTES:
        tempfile.tempdir = _SHORT_TMPDIR
        try:
            with contextlib.suppress(OSError):  # it is not writable
                multiprocessing.util.get_temp_dir()
        finally:
            tempfile.tempdir = usual


def start(
    make_process: Callable[[socket.socket, Scoreboard, socket.socket], BaseProcess],
    entries: int,
    *,
    child: bool = False,
) -> SpawnedProcess:
    """Start the process that *make_process* returns for a channel, a scoreboard and a socket for stacks.

    Args:
        child: Whether it is a child of this process, and not of a fork server.
    """
    # Signals to the whole process group must not kill the resource tracker of `multiprocessing`.
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, SPARE_BLOCKED_SIGNALS)
    try:
        resource_tracker.ensure_running()  # this unblocks SIGINT and SIGTERM here
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
    board = Scoreboard.create(entries)
    parent_end, child_end = open_pair()
    parent_stack_end, child_stack_end = socket.socketpair()
    try:
        process = make_process(child_end, board, child_stack_end)
        worker_processes.start(process)
        pid = process.pid
        assert pid is not None
        handle = ProcessHandle(pid, process.is_alive if child else None)
    except BaseException:
        parent_end.close()
        parent_stack_end.close()
        board.close()
        raise
    finally:
        child_end.close()
        child_stack_end.close()
    board.close_fd()
    return SpawnedProcess(process, handle, parent_end, board, parent_stack_end)


def _discard(future: asyncio.Future[SpawnedProcess]) -> None:
    """Kill a worker that started after its spawn had timed out or been cancelled."""
    if not future.cancelled() and future.exception() is None:
        spawned = future.result()
        spawned.signal(signal.SIGKILL)
        spawned.close()
