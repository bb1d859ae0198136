"""Wires up the reporting group: health endpoints, metrics and status.

    health server       /livez, /readyz and /metrics, for the supervisor's whole lifetime
    metrics_refresh     database statistics, and counts of runs by outcome
    running_jobs        the jobs that workers are running
    runfile             the supervisor's state, for `supervisor drain`

Always true: no HTTP response waits for the database or a worker.
"""

import time
from functools import partial

from supervisor.core import metrics
from supervisor.core.metrics.gauges import GaugeValues
from supervisor.core.runtime.health_server import HealthServer
from supervisor.core.runtime.version import VERSION
from supervisor.service.parent.background_tasks import BackgroundTasks
from supervisor.service.parent.common import Common
from supervisor.service.parent.dispatch.dispatch import Dispatch
from supervisor.service.parent.features import ParentFeatures
from supervisor.service.parent.health import Degraded, HealthState, ServiceState
from supervisor.service.parent.reporting.metrics_refresh import MetricsRefresh
from supervisor.service.parent.reporting.runfile import RunFile
from supervisor.service.parent.reporting.running_jobs import RunningJobsReport
from supervisor.service.parent.reporting.throughput import Throughput, counted_runs
from supervisor.service.parent.workers.workers import Workers


class Reporting:
    """The reporting components of one supervisor."""

    def __init__(self, common: Common, workers: Workers, dispatch: Dispatch, features: ParentFeatures) -> None:
        settings = common.settings
        self._common = common
        self._dispatch = dispatch
        self._background = BackgroundTasks()
        self._runfile = RunFile(settings.run_dir)
        self._names = {"name": settings.name, "database": settings.database_name}
        gauges = metrics.Gauges()
        gauges.add_collector(lambda: _service_gauges(common.health, renewed_at=workers.leases.renewed_at))
        self._server: HealthServer | None = None
        if settings.health_port is not None:
            self._server = HealthServer(
                common.health,
                lambda: metrics.render(common.metrics_dir, [gauges], database=settings.database_name),
                host=settings.health_host,
                port=settings.health_port,
            )
        self._refresh = MetricsRefresh(
            common.links,
            settings,
            periodic=common.periodic,
            facts=gauges,
            tally=Throughput(
                common.links,
                common.schema,
                totals=partial(counted_runs, common.metrics_dir),
                clock=common.clock,
                name=settings.name,
            ),
            serves_metrics=self._server is not None,
            idle=common.idle,
            feature_gauges=features.gauges,
        )
        self._running_jobs = RunningJobsReport(common, workers.fleet)
        dispatch.notifications.on_dashboard_viewer.add(self._running_jobs.report_for)

    @property
    def port(self) -> int | None:
        """The port of the health server, or None if there is none."""
        return self._server.port if self._server else None

    def serve(self) -> None:
        """Start the health server. This comes before everything else."""
        if self._server is not None:
            self._server.start()

    def start(self) -> None:
        """Start the periodic reports."""
        self._background.start("showing", self._running_jobs.run)
        self._background.start("watch", self._refresh.run)

    def publish_state(self, state: ServiceState) -> None:
        """Publish the supervisor's new *state*."""
        self._common.health.set_state(state)
        self._runfile.write(state=str(state), **self._names, health_port=self.port)
        self._dispatch.heartbeat.beat_now()  # `supervisor status` reads it from the database

    def publish_drained(self) -> None:
        """Report that the drain has finished. The process keeps running until it is asked to exit."""
        self._runfile.write(state="drained", **self._names)
        self._dispatch.heartbeat.beat_now()

    async def stop(self) -> None:
        """Stop the periodic reports. The health server runs until `close`."""
        await self._background.stop()

    async def write_last_counts(self) -> None:
        """Store the counts that are not stored yet. Raises what Link.call does."""
        await self._refresh.finish()

    def close(self) -> None:
        """Stop the health server and remove this supervisor's files."""
        self._common.health.set_state(ServiceState.STOPPED)
        if self._server is not None:
            self._server.stop()
        metrics.remove_directory(self._common.metrics_dir)
        self._runfile.remove()


def _service_gauges(health: HealthState, *, renewed_at: float) -> GaugeValues:
    """Return the supervisor's own gauges, in the server's thread. *renewed_at*: the last renewal (monotonic)."""
    degraded, lateness = health.degraded(), health.lateness
    return {
        "build_info": {(VERSION,): 1},
        "ready": {(): int(health.ready()[0])},
        "degraded": {(str(condition),): int(condition in degraded) for condition in Degraded},
        "database_up": {(): int(Degraded.DATABASE_UNREACHABLE not in degraded)},
        "lease_renewal_age_seconds": {(): time.monotonic() - renewed_at},
        "part_success_age_seconds": {(part,): age for part, age in lateness.since_success().items()},
        "part_trying_seconds": {(part,): age for part, age in lateness.seconds_trying().items()},
    }
