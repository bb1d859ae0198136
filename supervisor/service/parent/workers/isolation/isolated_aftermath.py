"""What follows the exit of an isolated process: removing the files of a killed run, and warnings about its costs.

Always true: each warning is logged once for a hook or a kind.

Elsewhere: which files are temporary (service/wire/temporary_files.py).
"""

import asyncio
from functools import partial
from pathlib import Path
from typing import Final

from supervisor.core.runtime.log import get_logger
from supervisor.service.parent.workers.isolation.extra_processes import Extra, ExtraProcesses
from supervisor.service.parent.workers.processes.fleet import Fleet
from supervisor.service.parent.workers.processes.worker_process import WorkerProcess
from supervisor.service.wire import temporary_files
from supervisor.service.wire.worker_config import Role

_SLOW_HOOK_S: Final = 0.5

log = get_logger("fleet")


class IsolatedExitWatcher:
    """Watches the exits of isolated processes, which keep their lists of files in *directory*."""

    def __init__(self, fleet: Fleet, processes: ExtraProcesses, directory: Path) -> None:
        self._processes = processes
        self._directory = directory
        self._slow_hooks: set[str] = set()
        self._kinds_with_threads: set[str] = set()
        fleet.on_gone.add(self._on_worker_exit)

    def _on_worker_exit(self, worker: WorkerProcess) -> None:
        if worker.role is not Role.ISOLATED or (extra := self._processes.find(worker)) is None or not extra.jobs:
            return
        paths = temporary_files.pop_recorded_paths(self._directory, worker.pid)
        killed_runs = worker.board.started()
        if paths and killed_runs:
            run = killed_runs[0]
            clean_up = partial(
                temporary_files.clean_up, job_id=run.job_id, kind=run.kind, has_steps=run.has_completed_step
            )
            asyncio.get_running_loop().run_in_executor(None, clean_up, paths)
        if not extra.reuses:
            self._warn_of_costs(extra, worker)

    def _warn_of_costs(self, extra: Extra, worker: WorkerProcess) -> None:
        for hook, took_s in worker.eager_hooks_s.items():
            if took_s >= _SLOW_HOOK_S and hook not in self._slow_hooks:
                self._slow_hooks.add(hook)
                log.warning(
                    "isolated.slow_hook",
                    hook=hook,
                    kind=extra.last_kind,
                    reason=f"this start hook takes {took_s:.1f} s, and is called for every run with isolated=True",
                    remedy="if the handler does not use its value, declare it with @on_worker_start(lazy=True). "
                    'Otherwise declare the handler with isolated="reuse"',
                )
        if worker.leftover_threads and extra.last_kind not in self._kinds_with_threads:
            self._kinds_with_threads.add(extra.last_kind)
            log.warning(
                "isolated.threads_ended",
                kind=extra.last_kind,
                threads=worker.leftover_threads,
                reason="the handler has left threads behind; any work that they still had has ended with its process",
                remedy='wait for them before the handler returns, or declare it with isolated="reuse"',
            )
