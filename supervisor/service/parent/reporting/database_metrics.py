"""Converts database statistics into gauges, with a bounded set of label values.

Queues that appear in neither the handlers nor the settings are combined as "other", with the sum of their counts and
the maximum of their ages. A value that the database could not provide is omitted, not reported as zero.

Elsewhere: the queries (core/db/queries/database_health.py); the gauges' definitions (core/metrics/gauges.py); the
outbox's gauges (outbox/outbox_metrics.py).
"""

from collections.abc import Collection, Iterable, Sequence
from datetime import datetime
from typing import Final

from supervisor.core.db.queries.database_health import HolderKind, SnapshotHolder, TableHealth
from supervisor.core.db.queries.depths import Depths
from supervisor.core.db.queries.failures import Failure
from supervisor.core.db.queries.gates import WaitingCounts
from supervisor.core.db.queries.held import HeldCompensations
from supervisor.core.db.queries.run_stats import RecentCount
from supervisor.core.db.queries.set_aside import SetAsideItem
from supervisor.core.db.queries.stuck import StuckJob
from supervisor.core.metrics import OTHER_LABEL, bounded_dynamic_label, bounded_label, known_labels
from supervisor.core.metrics.gauges import GAUGE_DESCRIPTIONS, GaugeValues

_STATUSES: Final = ("due", "scheduled", "waiting", "running", "dead")
_SNAPSHOT_OWNERS: Final = ("supervisor", "session", "standby", "prepared")
_NEW_FAILURE_S: Final = 3600.0
_MAX_RECENT_SERIES: Final = 50
_MAX_SET_ASIDE: Final = 10
_MAX_INDEXES: Final = 50  # ten are ours, and users may add some


def queue_gauges(depths: Depths, paused: Collection[str] = ()) -> GaugeValues:
    """Return the gauges of the queues' depths and ages.

    The due jobs of *paused* queues do not age "other", since no query could tell them from those of its other queues.
    """
    jobs: dict[tuple[str, ...], float] = {
        (queue, status): 0.0 for queue in known_labels("queue") for status in _STATUSES
    }
    oldest: dict[tuple[str, ...], float] = {
        (queue, status): 0.0 for queue in known_labels("queue") for status in ("due", "running")
    }
    for depth in depths.queues:
        queue = bounded_label("queue", depth.queue)
        for status in _STATUSES:
            count = getattr(depth, status)
            if count is not None:
                jobs[queue, status] = jobs.get((queue, status), 0.0) + count
        oldest_due_s = None if queue == OTHER_LABEL and depth.queue in paused else depth.oldest_due_s
        for status, age in (("due", oldest_due_s), ("running", depth.oldest_running_s)):
            oldest[queue, status] = max(oldest.get((queue, status), 0.0), age or 0.0)
    for status in ("waiting", "running"):
        if any(getattr(depth, status) is None for depth in depths.queues):  # counting took too long
            jobs = {key: value for key, value in jobs.items() if key[1] != status}
            oldest = {key: value for key, value in oldest.items() if key[1] != status}
    capped_series = {
        (bounded_label("queue", depth.queue), status) for depth in depths.queues for status in depth.at_least
    }
    return {
        "queue_jobs": jobs,
        "queue_jobs_at_least": {key: float(key in capped_series) for key in jobs},
        "queue_oldest_seconds": oldest,
        "queue_jobs_limit": {(): depths.limit},
        "queue_lanes": {(): depths.lanes},
    }


def unserved_gauges(unserved: Iterable[str]) -> GaugeValues:
    """Return the gauge that is 1 for the *unserved* queues."""
    gauge: dict[tuple[str, ...], float] = {(queue,): 0.0 for queue in (*known_labels("queue"), OTHER_LABEL)}
    return {"queue_unserved": gauge | {(bounded_label("queue", queue),): 1.0 for queue in unserved}}


def recent_event_gauges(counts: Iterable[RecentCount]) -> GaugeValues:
    """Return the gauges of rare events. Each has a series "other", so it exists even if nothing has happened."""
    gauges = {
        name: {(OTHER_LABEL,) * len(gauge.labels): 0.0}
        for name, gauge in GAUGE_DESCRIPTIONS.items()
        if name.startswith("recent_")
    }
    for event, source, detail, times in sorted(counts, key=lambda count: (-count.times, count)):
        if (series := gauges.get(f"recent_{event}")) is None:  # a later release has stored it
            continue
        labels = tuple(filter(None, (source, detail)))
        if event == "dead_jobs":
            labels = (bounded_label("queue", source), bounded_label("kind", detail))
        elif len(series) > _MAX_RECENT_SERIES:
            labels = (OTHER_LABEL,) * len(labels)
        series[labels] = series.get(labels, 0.0) + times
    return gauges


def gate_gauges(gates: WaitingCounts | None) -> GaugeValues:
    """Return the gauges of blocked jobs and waiting workflows, or none if counting timed out."""
    if gates is None:
        return {}
    return {
        "gate_jobs": {(name,): gate.jobs for name, gate in gates.by_gate.items()},
        "gate_oldest_seconds": {(name,): gate.oldest_s for name, gate in gates.by_gate.items()},
        "gate_late_seconds": {(): gates.late_s},
        "waiting_jobs": {(kind,): step.jobs for kind, step in gates.by_step.items()},
        "waiting_oldest_seconds": {(kind,): step.oldest_s for kind, step in gates.by_step.items() if kind != "sleep"},
    }


def stuck_job_gauges(stuck: Iterable[StuckJob]) -> GaugeValues:
    """Return the gauge of stuck jobs."""
    jobs: dict[tuple[str, ...], float] = {(kind,): 0.0 for kind in (*known_labels("kind"), OTHER_LABEL)}
    for job in stuck:
        jobs[bounded_label("kind", job.kind),] += 1
    return {"stuck_jobs": jobs}


def set_aside_gauges(items: Sequence[SetAsideItem]) -> GaugeValues:
    """Return the gauge of the jobs and keys that maintenance skips. *items* begins with the longest pauses."""
    return {"set_aside_seconds": {(item.name,): item.pause_s for item in reversed(items[:_MAX_SET_ASIDE])}}


def held_compensation_gauges(held: Iterable[HeldCompensations]) -> GaugeValues:
    """Return the gauge of held compensations."""
    jobs: dict[tuple[str, ...], float] = {(OTHER_LABEL,): 0.0}
    for compensations in held:
        kind = (bounded_label("kind", compensations.kind),)
        jobs[kind] = jobs.get(kind, 0.0) + compensations.jobs
    return {"held_compensations": jobs}


def failure_gauges(failures: Iterable[Failure], now: datetime) -> GaugeValues:
    """Return the gauges of the failures of dead and retried jobs."""
    jobs: dict[tuple[str, ...], float] = {}
    by_recency: dict[tuple[str, ...], float] = {("new",): 0.0, ("recent",): 0.0, ("past",): 0.0}
    for failure in failures:
        error = bounded_dynamic_label("error", failure.type or OTHER_LABEL)
        for status, count in (("dead", failure.dead), ("retried", failure.retried)):
            jobs[error, status] = jobs.get((error, status), 0.0) + count
        if (now - failure.first_at).total_seconds() < _NEW_FAILURE_S:
            recency = "new"
        else:
            recency = "recent" if failure.last_hour else "past"
        by_recency[recency,] += 1
    return {"failed_jobs": jobs, "failures": by_recency}


def table_gauges(health: TableHealth) -> GaugeValues:
    """Return the gauges of tables, indexes, snapshots, slots and the server."""
    indexes = sorted(health.indexes, key=lambda index: -index.bytes)[:_MAX_INDEXES]
    active_slots = [slot for slot in health.slots if slot.active]
    return {
        "table_rows": {(table.name,): table.rows for table in health.tables},
        "table_dead_rows": {(table.name,): table.dead_rows for table in health.tables},
        "table_bytes": {(table.name,): table.total_bytes for table in health.tables},
        "table_bloat_bytes": {
            (table.name,): table.bloat_bytes for table in health.tables if table.bloat_bytes is not None
        },
        "table_vacuum_age_seconds": {
            (table.name,): max(0.0, health.server_now - table.vacuumed_at.timestamp())
            for table in health.tables
            if table.vacuumed_at is not None
        },
        "index_bytes": {(index.name,): index.bytes for index in indexes},
        "index_bloat_bytes": {(index.name,): index.bloat_bytes for index in indexes if index.bloat_bytes is not None},
        "oldest_snapshot_seconds": _snapshot_ages(health.holders),
        "oldest_snapshot_transactions": {
            (owner,): max((holder.xids or 0 for holder in health.holders if holder.owner == owner), default=0)
            for owner in (*_SNAPSHOT_OWNERS, str(HolderKind.SLOT))
        },
        "replication_slots": {("active",): len(active_slots), ("inactive",): len(health.slots) - len(active_slots)},
        "replication_slot_bytes": {(): max((slot.retained_bytes or 0 for slot in health.slots), default=0)},
        "notification_queue_ratio": {(): health.notification_queue},
        "database_connections": {(): health.connections},
        "database_connections_limit": {(): health.max_connections},
    }


def _snapshot_ages(holders: Iterable[SnapshotHolder]) -> dict[tuple[str, ...], float]:
    """Return the age of the oldest snapshot by owner. An owner is missing if the ages of its snapshots are unknown."""
    ages: dict[tuple[str, ...], float] = {}
    for owner in _SNAPSHOT_OWNERS:
        owner_ages = [holder.age_s for holder in holders if holder.owner == owner]
        known_ages = [age for age in owner_ages if age is not None]
        if known_ages or not owner_ages:
            ages[owner,] = max(0.0, *known_ages, 0.0)
    return ages
