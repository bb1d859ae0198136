"""The parent process's lifecycle: it starts five groups of components, and shuts them down in order.

    common --> workers --> dispatch --> maintenance --> features --> reporting      each is built from those before it

    serve health --> check the schema --> start the groups --> start workers --> ready --> drain --> exit

Always true: no handler runs here. The event loop never blocks on a worker, a slow log reader or a scrape, and every
database call has a timeout.

Elsewhere: shared state (common.py); signals (shutdown_signals.py); final statements at shutdown (shutdown_cleanup.py).
"""

import asyncio
import os
import sys
import time
from typing import Final

from supervisor.core.runtime import exit_codes, stop_budget
from supervisor.core.runtime.callbacks import Callbacks
from supervisor.core.runtime.driver_support import DriverUnsupported
from supervisor.core.runtime.log import get_logger, is_short_format
from supervisor.core.runtime.pauses import wait_at_most
from supervisor.core.runtime.systemd import Systemd
from supervisor.core.runtime.version import VERSION
from supervisor.core.settings import Settings
from supervisor.errors import (
    CitusUnsupported,
    HandlersFailed,
    SchemaMissing,
    ServiceNotReady,
    SettingsInvalid,
    SupervisorError,
)
from supervisor.service.parent.background_tasks import BackgroundTasks
from supervisor.service.parent.common import Common
from supervisor.service.parent.dispatch.dispatch import Dispatch
from supervisor.service.parent.features import ParentFeatures
from supervisor.service.parent.health import Degraded, ServiceState
from supervisor.service.parent.maintenance.maintenance import Maintenance
from supervisor.service.parent.reporting.reporting import Reporting
from supervisor.service.parent.reporting.startup_banner import log_banner
from supervisor.service.parent.schema_check import wait_for_schema
from supervisor.service.parent.shutdown_cleanup import ShutdownCleanup
from supervisor.service.parent.shutdown_signals import ShutdownSignals
from supervisor.service.parent.until_idle import UntilIdle
from supervisor.service.parent.workers.processes.drain_deadlines import DrainDeadlines
from supervisor.service.parent.workers.workers import Workers
from supervisor.service.worker.starting.preload_names import PUT_DJANGO_FIRST

_KINDS_STORED_TIMEOUT_S: Final = 2.0

log = get_logger("parent")


class Parent:
    """The parent process of one supervisor. *database_url* is the URL of the queue's database."""

    def __init__(self, settings: Settings, database_url: str) -> None:
        self._settings = settings
        self._common = Common(settings, database_url)
        self._workers = Workers(self._common)
        self._dispatch = Dispatch(self._common, self._workers)
        self._maintenance = Maintenance(self._common, self._workers, self._dispatch)
        self._features = ParentFeatures(self._common, self._workers, self._dispatch, self._maintenance)
        self._reporting = Reporting(self._common, self._workers, self._dispatch, self._features)
        self._groups = (self._workers, self._dispatch, self._maintenance, self._features, self._reporting)
        self.on_ready: Callbacks[[]] = Callbacks()
        """Called once, when all workers are ready to claim jobs."""
        self.refusal: SupervisorError | None = None
        """The error that prevented this supervisor from running jobs, if it stopped for that reason."""
        self._groups_started = False
        self._background = BackgroundTasks()
        self._shutdown = ShutdownSignals(settings.drain_timeout_s)
        self._deadlines = DrainDeadlines()
        self._shutdown.on_hurry.add(self._deadlines.hurry)
        self._cleanup = ShutdownCleanup(settings.lease_s)
        self._state_changed = asyncio.Event()
        self._shutdown.on_drain.add(self._on_drain_requested)
        self._workers.fleet.on_ready.add(lambda *_: self._state_changed.set())
        self._workers.fleet.on_fatal.add(self._stop_for_failed_handlers)
        self._workers.fleet.on_refused.add(self._stop_for_settings)
        self._workers.fleet.on_give_up.add(self._stop_without_workers)
        self._workers.fleet.on_spawner_lost.add(self._stop_for_failed_starts)
        self._minimums = self._workers.extras.minimums
        self._minimums.on_reached.add(self._state_changed.set)
        self._minimums.on_impossible.add(self._stop_for_settings)

    @property
    def outage_reason(self) -> str:
        """Why the database cannot be reached; empty if it can."""
        return self._common.periodic.outage_reason

    @property
    def unready_minimums(self) -> str:
        """Which handlers' `min_processes` the start waits for, and why; empty if there are none."""
        errors = self._common.health.facts.start_errors
        return "; ".join(
            f"the min_processes of {kind} are not ready: {errors.get(kind, 'they are still starting')}"
            for kind in self._minimums.pending()
        )

    @property
    def is_drain_extended(self) -> bool:
        """Whether the drain continues beyond its timeout, for a job that cannot be repeated."""
        return self._deadlines.is_extended

    def request_shutdown(self, reason: str, *, hurry: bool = False) -> None:
        """Drain, then exit, as after SIGTERM. With *hurry*, act as after a second SIGINT."""
        self._shutdown.drain_and_exit(reason)
        if hurry:
            self._shutdown.hurry(reason=reason)

    async def run(self, systemd: Systemd | None = None) -> int:
        """Run until a signal or `request_shutdown`, reporting to *systemd*. Returns the exit code."""
        systemd = systemd or Systemd()
        self.on_ready.add(systemd.ready)
        self._workers.on_check.add(lambda: systemd.extend_start() if self._minimums.is_loading else None)
        with systemd.reporting(self._common.health, self._shutdown.exit, self._settings.drain_timeout_s):
            return await self._run()

    async def _run(self) -> int:
        started_at = time.monotonic()
        self._shutdown.listen()
        self._reporting.serve()
        if self._workers.dashboard is not None:
            self._workers.dashboard.start()  # first: it is most useful when the rest fails to start
        self._reporting.publish_state(ServiceState.STARTING)
        log.info("supervisor.starting", pid=os.getpid(), version=VERSION, **self._settings.chosen())
        if is_short_format():
            log_banner(self._settings, self._workers.fleet, self._reporting.port)
        grace_problem = stop_budget.grace_period_warning(
            self._settings.drain_timeout_s, self._settings.termination_grace_s
        )
        if grace_problem is not None:
            log.warning("grace.short", reason=grace_problem)
        try:
            has_answered = await wait_for_schema(
                self._common.links,
                self._common.schema,
                self._settings.database_name,
                periodic=self._common.periodic,
                health=self._common.health,
                until=self._shutdown.exit,
            )
            if has_answered and not self._shutdown.exit.is_set():
                await self._serve(started_at)
        except (SchemaMissing, CitusUnsupported, DriverUnsupported, SettingsInvalid) as error:
            log.error("supervisor.refused", reason=str(error))
            self.refusal = error
            return exit_codes.CONFIG
        finally:
            code = await self._shut_down()
        cause = {} if self.refusal is None else {"reason": str(self.refusal)}  # platforms show only the last lines
        log.info("supervisor.stopped", code=code, ran_s=round(time.monotonic() - started_at, 1), **cause)
        return code

    async def _serve(self, started_at: float) -> None:
        await self._workers.quarantines.load()
        self._groups_started = True
        for group in self._groups:
            group.start()
        if not self._shutdown.drain.is_set():  # a drain may have been requested while waiting for the database
            self._workers.start_processes()
            await self._until_workers_or_drain()
        if self._settings.until_idle_s is not None:
            self._background.start("idle", self._until_idle(self._settings.until_idle_s).run)
        await self._until_ready_or_drain(started_at)
        await self._shutdown.drain.wait()
        await self._drain()
        if not self._shutdown.exit.is_set():
            await self._shutdown.exit.wait()
            self._cleanup.clear_deadline()

    def _until_idle(self, idle_s: float) -> UntilIdle:
        return UntilIdle(
            self._common, self._workers, self._dispatch, idle_s, self.request_shutdown, self._stop_for_failed_starts
        )

    async def _until_workers_or_drain(self) -> None:
        fleet, drain = self._workers.fleet, self._shutdown.drain
        while not drain.is_set() and len(fleet.ready()) < self._settings.processes:
            self._state_changed.clear()
            await self._state_changed.wait()
        # Once the supervisor is ready, jobs enqueued by name must get their handlers' options.
        if not drain.is_set():
            await wait_at_most(self._common.kinds.stored, _KINDS_STORED_TIMEOUT_S)
        self._common.kinds.run_pending_callbacks()

    async def _until_ready_or_drain(self, started_at: float) -> None:
        fleet, drain = self._workers.fleet, self._shutdown.drain
        if not drain.is_set() and (kinds := self._minimums.pending()):
            log.info("isolated.starting", kinds=kinds[:20], health_port=self._reporting.port)
            self._common.health.set_awaits_minimums()
            while not drain.is_set() and self._minimums.pending():
                self._state_changed.clear()
                await self._state_changed.wait()
            self._common.health.set_start_errors(self._workers.start_errors())
        if not drain.is_set():
            self._common.health.set_workers(ready=len(fleet.ready()), total=self._settings.processes)
            self._reporting.publish_state(ServiceState.READY)
            log.info(
                "supervisor.ready",
                pid=os.getpid(),
                workers=self._settings.processes,
                took_s=round(time.monotonic() - started_at, 2),
                health_port=self._reporting.port,
            )
            self.on_ready()

    async def _drain(self) -> None:
        self._reporting.publish_state(ServiceState.DRAINING)
        started_at = time.monotonic()
        await self._workers.drain(self._deadlines)
        self._cleanup.begin(min(time.monotonic(), self._deadlines.last()))
        await self._workers.fleet.recovery.wait(self._cleanup.left_s)
        self._reporting.publish_drained()
        log.info(
            "supervisor.drained",
            took_s=round(time.monotonic() - started_at, 2),
            workers_cut=self._workers.fleet.interrupted_worker_count,
        )

    async def _shut_down(self) -> int:
        common, workers, cleanup = self._common, self._workers, self._cleanup
        await asyncio.gather(self._background.stop(), *(group.stop() for group in self._groups))
        cleanup.begin(time.monotonic())  # if there was no drain
        _, all_jobs_released = await asyncio.gather(
            workers.stop_side_processes(),
            cleanup.requeue_jobs(
                workers.fleet.recovery.wait,
                lambda: workers.lost_claims.release_jobs(self._dispatch.lanes.known, common.kinds.foreign),
            ),
        )
        if self._dispatch.heartbeat.is_registered:
            await asyncio.gather(
                cleanup.send("parent.row_left", self._deregister, "left it to expire"),
                cleanup.send(
                    "tally.unwritten",
                    self._reporting.write_last_counts,
                    "did not write the latest counts to the table tally",
                ),
            )
        await cleanup.close_connections([common.lease_link, common.links, *filter(None, [common.direct_link])])
        workers.fleet.close()
        self._reporting.close()
        common.lifeline.remove()
        if self._shutdown.failure_exit_code is not None:
            return self._shutdown.failure_exit_code
        return exit_codes.CUT if workers.fleet.interrupted_worker_count or not all_jobs_released else exit_codes.OK

    async def _deregister(self) -> None:
        await self._dispatch.heartbeat.deregister()
        await self._features.after_deregistration()

    def _on_drain_requested(self) -> None:
        self._deadlines.common = time.monotonic() + self._settings.drain_timeout_s
        self._reporting.publish_state(ServiceState.DRAINING)  # at once, so that readiness checks fail
        self._common.kinds.stop_declaring()
        self._features.begin_drain()
        self._maintenance.begin_drain()
        self._state_changed.set()
        if not self._groups_started:
            self._reporting.publish_drained()  # the groups never started, so nothing has to drain

    def _stop_for_failed_handlers(self, error: HandlersFailed) -> None:
        if self._shutdown.failure_exit_code is None:
            log.error(
                "handlers.failed",
                reason=str(error),
                traceback=error.traceback_text,
                remedy=PUT_DJANGO_FIRST
                if PUT_DJANGO_FIRST in str(error)
                else "fix the module, or specify yours with --handlers or SUPERVISOR_HANDLERS; modules are "
                f"searched for in the current directory and in the packages of {sys.prefix}",
            )
            self._fail(exit_codes.CONFIG, error)

    def _stop_without_workers(self, reason: str) -> None:
        if self._shutdown.failure_exit_code is None:
            log.error(
                "workers.none",
                reason=reason,
                did=f"exiting with code {exit_codes.SOFTWARE}",
                remedy="see the worker.exited and worker.spawn_failed lines above for the cause, and check whether "
                "memory, processes (ulimit -u) or file descriptors have run out",
            )
            self._fail(exit_codes.SOFTWARE, ServiceNotReady(f"no worker can run: {reason}"))

    def _stop_for_settings(self, error: SettingsInvalid) -> None:
        if self._shutdown.failure_exit_code is None:
            log.error("supervisor.refused", reason=str(error))
            self._fail(exit_codes.CONFIG, error)

    def _stop_for_failed_starts(self, reason: str) -> None:
        if self._shutdown.failure_exit_code is None:
            log.error("supervisor.failed", reason=reason, did=f"draining, and exiting with code {exit_codes.SOFTWARE}")
            self._fail(exit_codes.SOFTWARE, ServiceNotReady(reason))

    def _fail(self, code: int, error: SupervisorError) -> None:
        self.refusal = error
        self._common.health.set_degraded(Degraded.BOOT_FAILED, True)
        self._shutdown.fail(code)
