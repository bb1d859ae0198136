"""Starts, restarts and stops a side process: the dashboard, a relay or a consumer.

    start --> works  --> exits --restart(code), as for a worker--> started again, within the budget or later
      |                    '-- exit code 78: its settings do not let it start --> logged once, and not started again
      '-- its event loop is not running after 60 s --> killed, and started again

It is a separate program (`python -m pg_supervisor.dashboard`, `-m pg_supervisor.outbox relay`), not a fork. So the
parent loads none of its code, and it loads no handlers. It reads its settings from standard input, and treats EOF there
as the parent's exit (service/wire/handover.py).

Always true: its failures never affect the workers. It holds no lease and no job.

Elsewhere: what it does (dashboard/http_server.py, outbox/process.py); the rules for restarts (worker_states.py).
"""

import asyncio
import contextlib
import os
import signal
import sys
import time
from typing import Final

from supervisor.core.metrics import clear_gauges
from supervisor.core.runtime.log import get_logger
from supervisor.core.runtime.stop_budget import PROCESS_EXIT_S
from supervisor.core.settings import Settings
from supervisor.service.parent.workers.processes.restart_backoff import RestartBudget
from supervisor.service.parent.workers.processes.worker_states import Restart, restart
from supervisor.service.parent.workers.watchdogs.stuck_workers import START_S
from supervisor.service.wire.handover import STARTED, SideProcessConfig

_STOP_S: Final = PROCESS_EXIT_S
_MIN_STOP_S: Final = 0.5
_SPAWN_RETRY_S: Final = 1.0
_READ_BYTES: Final = 65536

log = get_logger("parent")


class SideProcess:
    """One such process.

    Args:
        name: Its name in the log.
        program: The module to run, and its arguments.
        stop_s: How long it may take to stop after SIGTERM.
        metrics_dir: Where it writes its metrics, if it has any.
    """

    def __init__(
        self,
        settings: Settings,
        database_url: str,
        *,
        name: str = "dashboard",
        program: tuple[str, ...] = ("pg_supervisor.dashboard",),
        stop_s: float = _STOP_S,
        metrics_dir: str | None = None,
    ) -> None:
        self.name = name
        self._program = program
        self._stop_s = stop_s
        self._metrics_dir = metrics_dir
        self._handover_bytes = SideProcessConfig(settings, database_url, metrics_dir).packed()
        self._budget = RestartBudget(settings)
        self._process: asyncio.subprocess.Process | None = None
        self._task: asyncio.Task[None] | None = None

    @property
    def pid(self) -> int | None:
        """The pid of the process while it exists. Only this class may collect its exit code."""
        return self._process.pid if self._process is not None else None

    def start(self) -> None:
        """Start the process and keep it running until `stop`."""
        self._task = asyncio.get_running_loop().create_task(self._run())

    async def stop(self) -> None:
        """Ask the process to stop, and kill it if it has not ended in time."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)
        process = self._process
        if process is None:
            return
        with contextlib.suppress(ProcessLookupError):
            process.send_signal(signal.SIGTERM)
        try:
            async with asyncio.timeout(self._stop_s):
                await process.wait()
        except TimeoutError:
            reason = f"it was still running {self._stop_s:g} s after SIGTERM"
            log.warning(f"{self.name}.killed", pid=process.pid, reason=reason)
            with contextlib.suppress(ProcessLookupError):
                process.kill()
            await process.wait()

    async def _run(self) -> None:
        while True:
            try:
                self._process = await self._spawn()
            except OSError as error:
                log.error(f"{self.name}.spawn_failed", reason=str(error))
                await asyncio.sleep(_SPAWN_RETRY_S)
                continue
            started_at = time.monotonic()
            await self._wait_until_started(self._process)
            code = await self._process.wait()
            self._process = None
            if self._metrics_dir is not None:
                clear_gauges(self._metrics_dir, self.name)
            action = restart(code, None)
            if action is Restart.STOP_SERVICE:
                log.error(
                    f"{self.name}.given_up",
                    code=code,
                    reason="it cannot start with these settings; its own log line above says why",
                    did="not restarting it; the workers keep running",
                )
                return
            delay = self._budget.delay() if action is Restart.WITHIN_BUDGET else _SPAWN_RETRY_S
            log.warning(
                f"{self.name}.exited",
                code=code,
                lived_s=round(time.monotonic() - started_at, 1),
                restart_in_s=round(delay, 2),
            )
            await asyncio.sleep(delay)

    async def _wait_until_started(self, process: asyncio.subprocess.Process) -> None:
        """Wait until the process reports that it has started, or exits. Kill it on timeout."""
        assert process.stdout is not None
        try:
            async with asyncio.timeout(START_S):
                while (data := await process.stdout.read(_READ_BYTES)) and STARTED not in data:
                    pass
        except TimeoutError:
            log.error(
                f"{self.name}.overdue",
                pid=process.pid,
                limit_s=START_S,
                reason="it has not finished starting: the process is stopped, or is waiting for a file or an import",
                did="killed it; another one is started",
                remedy="see its own log lines above, and whether the machine has CPU time and memory left",
            )
            with contextlib.suppress(ProcessLookupError):
                process.kill()

    async def _spawn(self) -> asyncio.subprocess.Process:
        process = await asyncio.create_subprocess_exec(
            sys.executable,
            "-m",
            *self._program,
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            # It must find the same modules as this interpreter.
            env={**os.environ, "PYTHONPATH": os.pathsep.join(entry or os.getcwd() for entry in sys.path)},
        )
        assert process.stdin is not None
        # The pipe stays open, so that EOF tells the process that this parent has exited.
        process.stdin.write(self._handover_bytes)
        with contextlib.suppress(ConnectionError):
            await process.stdin.drain()
        log.info(f"{self.name}.started", pid=process.pid)
        return process


def side_processes(
    settings: Settings, database_url: str, metrics_dir: str
) -> tuple[SideProcess | None, list[SideProcess]]:
    """Return the processes that *settings* ask for: the dashboard, and the roles relay and consume."""
    dashboard = SideProcess(settings, database_url) if settings.dashboard_port is not None else None
    role_urls = (("relay", settings.outbox_url), ("consume", settings.consume_url))
    roles = [
        SideProcess(
            settings,
            database_url,
            name=role,
            program=("pg_supervisor.outbox", role),
            metrics_dir=metrics_dir,
            stop_s=max(_MIN_STOP_S, settings.drain_timeout_s),
        )
        for role, url in role_urls
        if url is not None
    ]
    return dashboard, roles
