"""The gauges on /metrics that describe the supervisor itself.

Always true: this is safe to call from the thread that serves the page. It queries neither the database nor a worker.

Elsewhere: the figures of the database (database_metrics.py); what the gauges mean (metrics/gauges.py).
"""

import time

from supervisor.metrics.gauges import GaugeValues
from supervisor.parent.health import Degraded, HealthState
from supervisor.runtime.version import VERSION


def service_gauges(health: HealthState, *, renewed_at: float) -> GaugeValues:
    """Return the supervisor's gauges. *renewed_at* is when leases were last renewed, in monotonic seconds."""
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
