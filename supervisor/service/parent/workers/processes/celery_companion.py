"""Starts, restarts and stops the companion process, which runs Celery's beat and the signals of Celery's main process.

    a worker requests it --> started like a worker --> exits, or is killed as unresponsive --> restarted
    drain begins --> send DRAINING --> all workers have exited --> send DRAINED --> it exits, or is killed

Always true: there is at most one companion. Its failures never affect the workers.

Elsewhere: the process itself (service/worker/lifecycle/celery_companion.py); the messages (service/wire/companion.py).
"""

import asyncio
import contextlib
import json
import signal
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from supervisor.core.metrics import clear_gauges
from supervisor.core.runtime.log import LogThrottle, get_logger
from supervisor.core.runtime.stop_budget import PROCESS_EXIT_S
from supervisor.service.parent.health import CELERY_BEAT_COMPONENT, HealthState
from supervisor.service.parent.workers.processes.restart_backoff import RestartBudget
from supervisor.service.parent.workers.processes.spawning import SpawnedProcess, Spawner, SpawnFailed
from supervisor.service.parent.workers.watchdogs.stuck_workers import START_S
from supervisor.service.wire import subprocess_tags
from supervisor.service.wire.companion import DRAINED, DRAINING, DRAINING_FILE_NAME, READY_FILE_NAME
from supervisor.service.wire.worker_config import COMPANION, WorkerConfig

_RETRY_S: Final = 1.0
_STEADY_S: Final = 10.0
"""Beat is reported as failing for this long after an exit, so that a crash loop never looks healthy."""
_CHECK_EVERY_S: Final = 0.01
_READ_TIMEOUT_S: Final = 10.0
_KILL_WAIT_S: Final = 0.2
_READ_BYTES: Final = 65536

log = get_logger("parent")


class CompanionProcess:
    """The companion of one supervisor. *entries* is the size of a scoreboard, which the spawner needs."""

    def __init__(self, spawner: Spawner, entries: int, health: HealthState) -> None:
        self._spawner = spawner
        self._entries = entries
        self._health = health
        self._spawned: SpawnedProcess | None = None
        self._task: asyncio.Task[None] | None = None
        self._shared_dir = ""
        self._stopping = False
        self._may_have_beat = True
        self._exited_at = -_STEADY_S

    @property
    def pid(self) -> int | None:
        """The pid of the process while it exists."""
        return None if self._spawned is None else self._spawned.pid

    def start(self, config: WorkerConfig) -> None:
        """Start the process and keep it running. Further calls do nothing."""
        if self._task is None and not self._stopping:
            self._shared_dir = config.metrics_dir
            self._task = asyncio.get_running_loop().create_task(self._run(config))

    def notify_draining(self) -> None:
        """Tell the process that the drain has begun."""
        if not self._stopping and self._spawned is not None:
            self._touch(DRAINING_FILE_NAME)
        self._stopping = True
        self._send(DRAINING)

    async def finish_drain(self, deadline: Callable[[], float]) -> None:
        """Tell the process that all workers have exited, and wait for it until *deadline* (monotonic; may shrink)."""
        self._send(DRAINED)
        while self._spawned is not None and time.monotonic() < deadline():  # noqa: ASYNC110 - the deadline moves
            await asyncio.sleep(_CHECK_EVERY_S)

    async def stop(self) -> None:
        """Give the process a short grace period, then kill it."""
        self.notify_draining()
        deadline = time.monotonic() + PROCESS_EXIT_S - _KILL_WAIT_S
        await self.finish_drain(lambda: deadline)
        if self._spawned is not None:
            self._kill(self._spawned, "it was still running at the shutdown deadline")
            await self.finish_drain(lambda: deadline + _KILL_WAIT_S)
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)

    def _touch(self, name: str) -> None:
        with contextlib.suppress(OSError):  # the file only orders events, and each wait for it has a limit
            Path(self._shared_dir, name).touch()

    def _send(self, message: bytes) -> None:
        if self._spawned is not None:
            with contextlib.suppress(OSError):  # it has just ended
                self._spawned.stack_socket.send(message)

    async def _run(self, config: WorkerConfig) -> None:
        budget, log_throttle = RestartBudget(config.settings), LogThrottle()
        while not self._stopping:
            try:
                spawned = await self._spawner.spawn(config, self._entries)
            except SpawnFailed as error:
                if not self._stopping:
                    log_throttle.emit(log.error, "companion.spawn_failed", reason=str(error))
                    self._set_beat_problem("its process cannot be started")
                await asyncio.sleep(_RETRY_S)
                continue
            code = await self._watch_until_exit(spawned, config)
            if not self._stopping:
                self._exited_at = time.monotonic()
                delay_s = budget.delay()
                self._set_beat_problem("")
                self._touch(READY_FILE_NAME)  # the first jobs need not wait for a process that may exit again
                log.warning("companion.exited", pid=spawned.pid, code=code, restart_in_s=round(delay_s, 2))
                await asyncio.sleep(delay_s)

    async def _watch_until_exit(self, spawned: SpawnedProcess, config: WorkerConfig) -> int | None:
        """Read the reports of the process until it has ended. Returns its exit code."""
        loop = asyncio.get_running_loop()
        self._spawned = spawned
        exit_future = loop.create_future()
        spawned.watch(lambda code: None if exit_future.done() else exit_future.set_result(code))
        spawned.stack_socket.setblocking(False)
        log.info("companion.started", pid=spawned.pid)
        if self._stopping:  # the stop began during the start
            spawned.signal(signal.SIGKILL)
        reader_task = loop.create_task(self._read_reports(spawned))
        try:
            code: int | None = await exit_future
            return code
        finally:
            reader_task.cancel()
            await asyncio.gather(reader_task, return_exceptions=True)
            subprocess_tags.kill(subprocess_tags.worker_tags(config.parent, config.number))
            clear_gauges(config.metrics_dir, COMPANION)
            spawned.close()
            self._spawned = None

    async def _read_reports(self, spawned: SpawnedProcess) -> None:
        loop = asyncio.get_running_loop()
        partial_line = b""
        silent_s = 0.0
        while silent_s < START_S:
            try:
                # Short waits, so that a machine-wide pause counts only once.
                async with asyncio.timeout(_READ_TIMEOUT_S):
                    data = await loop.sock_recv(spawned.stack_socket, _READ_BYTES)
            except TimeoutError:
                silent_s += _READ_TIMEOUT_S
                continue
            if not data:
                return
            *lines, partial_line = (partial_line + data).split(b"\n")
            silent_s = 0.0
            if lines and lines[-1]:
                problem = json.loads(lines[-1])
                self._may_have_beat = problem is not None
                self._set_beat_problem(problem or "")
        self._kill(spawned, f"it has not reported for {START_S:g} s")

    def _set_beat_problem(self, problem: str) -> None:
        if not self._may_have_beat:
            problem = ""
        elif not problem and time.monotonic() - self._exited_at < _STEADY_S:
            problem = "its process has exited"
        self._health.celery_beat_problem = problem
        self._health.lateness.observe(CELERY_BEAT_COMPONENT, not problem)

    def _kill(self, spawned: SpawnedProcess, reason: str) -> None:
        log.warning("companion.killed", pid=spawned.pid, reason=reason)
        spawned.signal(signal.SIGKILL)
