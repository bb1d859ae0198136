"""The group that reports on the service.

    health server       /livez, /readyz and /metrics, from the start of the service to its end
    metrics_refresh     figures of the database, and how many runs ended how
    running_jobs        what workers run now
    runfile             the state of the service, for `supervisor drain`

Always true: no answer waits for the database or a worker.
"""

from functools import partial

from supervisor import metrics
from supervisor.parent.background_tasks import BackgroundTasks
from supervisor.parent.common import Common
from supervisor.parent.dispatch.dispatch import Dispatch
from supervisor.parent.features import ParentFeatures
from supervisor.parent.health import ServiceState
from supervisor.parent.reporting.metrics_refresh import MetricsRefresh
from supervisor.parent.reporting.runfile import RunFile
from supervisor.parent.reporting.running_jobs import RunningJobsReport
from supervisor.parent.reporting.service_metrics import of_service
from supervisor.parent.reporting.throughput import Throughput, counted_runs
from supervisor.parent.workers.workers import Workers
from supervisor.runtime.health_server import HealthServer


class Reporting:
    """The reports on one service."""

    def __init__(self, common: Common, workers: Workers, dispatch: Dispatch, features: ParentFeatures) -> None:
        settings = common.settings
        self._common = common
        self._dispatch = dispatch
        self._background = BackgroundTasks()
        self._runfile = RunFile(settings.run_dir)
        self._names = {"name": settings.name, "database": settings.database_name}
        gauges = metrics.Gauges()
        gauges.ask(lambda: of_service(common.health, renewed_at=workers.leases.renewed_at))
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
                common.links, common.schema, totals=partial(counted_runs, common.metrics_dir), clock=common.clock
            ),
            listed=self._server is not None,
            idle=common.idle,
            feature_gauges=features.gauges,
        )
        self._running_jobs = RunningJobsReport(
            common.links, settings, periodic=common.periodic, fleet=workers.fleet, clock=common.clock
        )
        dispatch.notifications.on_look.add(self._running_jobs.looked_at)

    @property
    def port(self) -> int | None:
        """The port of the health server, or None if there is none."""
        return self._server.port if self._server else None

    def serve(self) -> None:
        """Start the health server. This comes before everything else."""
        if self._server is not None:
            self._server.start()

    def start(self) -> None:
        """Start to read figures."""
        self._background.start("showing", self._running_jobs.run)
        self._background.start("watch", self._refresh.run)

    def say_state(self, state: ServiceState) -> None:
        """Report that the service is in *state* now."""
        self._common.health.set_state(state)
        self._runfile.write(state=str(state), **self._names, health_port=self.port)
        self._dispatch.heartbeat.beat_now()  # `supervisor status` reads it from the database

    def say_drained(self) -> None:
        """Report that all work has ended. The service stays until it is asked to exit."""
        self._runfile.write(state="drained", **self._names)
        self._dispatch.heartbeat.beat_now()

    async def stop(self) -> None:
        """Read no more figures. The health server goes on until `close`."""
        await self._background.stop()

    async def write_last_counts(self) -> None:
        """Store the counts that are not stored yet. Raises what Link.call does."""
        await self._refresh.finish()

    def close(self) -> None:
        """Stop the health server and remove the files of this service."""
        self._common.health.set_state(ServiceState.STOPPED)
        if self._server is not None:
            self._server.stop()
        metrics.remove_directory(self._common.metrics_dir)
        self._runfile.remove()
