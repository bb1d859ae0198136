"""Starts workers as new interpreters, without a fork. A spare interpreter is kept ready for a quick replacement.

    start --> the spare imports the supervisor's code --> waits --config--> imports the handlers --> is a worker

All systems except Linux use this. On macOS a fork can crash once a system framework is loaded, and libpq and `urllib`
load some. Also, without /proc we cannot see what importing the handlers has left open.

Always true: workers are children of the parent, so their exit codes are known. A spare has no connection, runs none of
the user's code, and ends when the parent does.

Elsewhere: the code that runs in the spare (worker/starting/from_spare.py); the method for Linux (fork_server.py).
"""

import contextlib
import multiprocessing
import signal
from multiprocessing.connection import Connection
from typing import NamedTuple

from supervisor.service.parent.workers.processes.spawning import SPAWN_TIMEOUT_S, SpawnedProcess, Spawner, start
from supervisor.service.wire.worker_config import WorkerConfig
from supervisor.service.worker.starting.from_spare import wait_and_run
from supervisor.service.worker.starting.preload_names import SPARE_BLOCKED_SIGNALS


class _WaitingSpare(NamedTuple):
    """A spare, and the pipe on which it waits for its config."""

    spawned: SpawnedProcess
    pipe: Connection


class SpareSpawner(Spawner):
    """Starts workers from a spare process. Its role is not known yet, so it gets the largest scoreboard so far."""

    _PROCESS_NAME = "the spare process"
    _waiting: _WaitingSpare | None = None
    _ended: _WaitingSpare | None = None
    _entries = 0

    def _spawn(self, config: WorkerConfig, entries: int) -> SpawnedProcess:
        if entries > self._entries:
            self._entries = entries
            self.end()
        spare = self._waiting
        if spare is not None and spare.spawned.wait(SPAWN_TIMEOUT_S if spare is self._ended else 0):
            self._waiting = None
            spare.pipe.close()
            spare.spawned.close()
        spare = self._waiting = self._waiting or _start(self._entries)
        try:
            spare.pipe.send(config)
        except BaseException:
            self.end()
            raise
        self._waiting = None
        spare.pipe.close()
        with contextlib.suppress(OSError):  # the next spawn tries again, and reports the error
            self._waiting = _start(self._entries)
        return spare.spawned

    @property
    def pid(self) -> int | None:
        """The spare's pid, or None if there is no spare."""
        spare = self._waiting
        return None if spare is None else spare.spawned.pid

    def end(self) -> None:
        """End the spare, if there is one."""
        spare = self._ended = self._waiting
        if spare is not None:
            spare.spawned.signal(signal.SIGKILL)


def _start(entries: int) -> _WaitingSpare:
    context = multiprocessing.get_context("spawn")
    child_end, parent_end = context.Pipe(duplex=False)
    # The new interpreter inherits this. Otherwise a signal to the whole group would kill it during its imports.
    old_mask = signal.pthread_sigmask(signal.SIG_BLOCK, SPARE_BLOCKED_SIGNALS)
    try:
        spawned = start(
            lambda *ends: context.Process(target=wait_and_run, args=(child_end, *ends), name="worker"),
            entries,
            child=True,
        )
    except BaseException:
        parent_end.close()
        raise
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, old_mask)
        child_end.close()
    return _WaitingSpare(spawned, parent_end)
