"""Gauges of the service, the queues and the database, which the parent keeps in memory.

    put            a timer calls it with new values from the database, and how long these are valid
    add_collector  called once at the start, with a function that computes values for each page, such as ages
    collect        the thread that makes the page calls it

Values that are no longer valid are left off the page, because a gap is better than a wrong value. The age of the last
refresh is always there.

If several supervisors use one database, each shows the same values of that database. Queries must use `max by (...)`
for them, never a sum.

Always true: making the page sends no query. A group of values is replaced as a whole, so a page never mixes old and new
values of a group.
"""

import time
from collections.abc import Callable, Iterator, Mapping
from typing import Final

from prometheus_client.metrics_core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from supervisor.core.metrics.counters import MetricDescription

GaugeValues = Mapping[str, Mapping[tuple[str, ...], float]]
"""For each metric, by its name without the prefix: a value for each combination of labels."""

_SUPERVISOR_GAUGES: Final = (
    ("build_info", "Always 1. The label is the running version.", ("version",)),
    ("ready", "1 while /readyz succeeds, which means that the supervisor can run jobs."),
    ("degraded", "1 while the supervisor is degraded for this reason. /readyz reports the same reasons.", ("reason",)),
    ("database_up", "1 while the supervisor's statements reach the database."),
    ("lease_renewal_age_seconds", "Time since the workers' leases were last renewed."),
    (
        "part_success_age_seconds",
        "Time since this component of the supervisor last succeeded. The value also grows while the component is idle.",
        ("part",),
    ),
    (
        "part_trying_seconds",
        "How long this component of the supervisor has been trying without success. 0 while it is succeeding or idle. "
        "docs/operations.md lists the components.",
        ("part",),
    ),
    (
        "refresh_age_seconds",
        "Time since the queue or table statistics were last refreshed. A standalone relay reports this for the outbox "
        "statistics.",
        ("figures",),
    ),
)
_DATABASE_GAUGES: Final = (
    (
        "queue_jobs",
        "Jobs by queue and status: due (ready to run), scheduled (due later), waiting (in a workflow step, blocked by "
        "a key or by prerequisite jobs, or waiting for an unavailable dependency), running, dead. Counts are capped: "
        "see supervisor_queue_jobs_at_least. Queues that appear in no handler or setting are summed under the name "
        "other.",
        ("queue", "status"),
    ),
    (
        "queue_jobs_at_least",
        "1 if this value of supervisor_queue_jobs is a lower bound, 0 if it is exact.",
        ("queue", "status"),
    ),
    (
        "queue_oldest_seconds",
        "How long the first due job has waited, and how long the first running job has run. 0 if there is none. "
        "The queue `other` leaves out the due jobs of paused queues.",
        ("queue", "status"),
    ),
    (
        "stuck_jobs",
        "Running jobs that have shown no progress for far longer than the usual run time of their kind. For the exact "
        "rule, see SupervisorJobStuck in docs/operations.md.",
        ("kind",),
    ),
    (
        "set_aside_seconds",
        "Length of the current pause of each job or key that maintenance has failed on and skips, such as `rate api` "
        "or `job 7`. It grows from 5 to 900 with each failure. Only the ten longest pauses are listed.",
        ("item",),
    ),
    (
        "held_compensations",
        "Workflows that are dead because the deployed code cannot continue them, and whose compensations wait "
        "for a person. The count is capped at 10,000.",
        ("kind",),
    ),
    (
        "workers_wanted",
        "Number of workers that the queue needs to keep its running jobs going and to start its due jobs within "
        "SUPERVISOR_TARGET_AGE_S. Absent unless that setting is set.",
        ("queue",),
    ),
    ("queue_paused", "1 while the queue is paused: nothing is claimed from it.", ("queue",)),
    (
        "queue_unserved",
        "1 while the queue has due jobs and none of the running supervisors serves it.",
        ("queue",),
    ),
    ("queue_paused_seconds", "How long the queue has been paused. 0 while it is not.", ("queue",)),
    (
        "queue_running_limit",
        "The queue's max_running: how many of its jobs can run at once across all supervisors. Absent if there is no "
        "limit.",
        ("queue",),
    ),
    (
        "queue_rate_limit",
        "The queue's rate limit in job starts per second, averaged over its period. Absent if there is no limit.",
        ("queue",),
    ),
    (
        "queue_held_jobs",
        "Due jobs that cannot start because of a queue setting. paused: the queue is paused. max_running: the "
        "concurrency limit is reached, or the running jobs have not been counted yet. rate: the rate limit is reached.",
        ("queue", "reason"),
    ),
    (
        "gate_jobs",
        "Blocked jobs, by what blocks them: parents (prerequisite jobs), order (an earlier job with the same ordering "
        "key), concurrency (the limit of a concurrency key), rate (the limit of a rate key). Each count is capped at "
        "10,000. Absent if counting takes longer than a second.",
        ("gate",),
    ),
    (
        "gate_oldest_seconds",
        "How long the first blocked job has been due, by what blocks it. 0 if no job is blocked.",
        ("gate",),
    ),
    (
        "gate_late_seconds",
        "How far behind the supervisors are in checking whether blocked jobs can run. 0 if no check is overdue.",
    ),
    (
        "need_closed_seconds",
        "How long a dependency (needs=), such as a payment provider, has been unavailable or closed by an operator. "
        "Absent while the dependency is available. Only the 20 longest outages are reported by name.",
        ("need",),
    ),
    (
        "kind_paused_seconds",
        "How long a kind has been paused. Only the 20 longest pauses are reported by name. The kind other is 0 unless "
        "there are more.",
        ("kind",),
    ),
    ("need_jobs", "Jobs waiting for this dependency to become available.", ("need",)),
    (
        "recent_dead_jobs",
        "Jobs that died in the last 15 minutes and are still dead, except workflows that failed because of a dead "
        "child job. Only the latest 2,000 are counted.",
        ("queue", "kind"),
    ),
    ("recent_interruptions", "Runs that any supervisor interrupted in the last hour.", ("kind",)),
    (
        "recent_crashes",
        "Workers that died unexpectedly in the last 10 minutes, by the name of their supervisor and by signal.",
        ("supervisor", "signal"),
    ),
    ("recent_reaped", "Jobs whose lease expired in the last 10 minutes."),
    ("recent_leases_lost", "Results discarded in the last 10 minutes because the job's lease had expired."),
    ("recent_unknown_kinds", "Jobs returned to the queue in the last 10 minutes for lack of a handler."),
    ("recent_log_lines_dropped", "Log lines dropped in the last 10 minutes, by supervisor name.", ("supervisor",)),
    (
        "failed_jobs",
        "Failed jobs, by the class of their last error and by status: dead, or retried within the last week. Only the "
        "first 20 error classes that the supervisor sees get their own series. The count for each distinct failure is "
        "capped at 10,000.",
        ("error", "status"),
    ),
    (
        "failures",
        "Distinct failures, by when they were seen: new (first seen within the last hour), recent (seen again within "
        "the last hour), past. The dashboard's Failures page lists them.",
        ("seen",),
    ),
    (
        "waiting_jobs",
        "Workflows waiting in a step, by what they are waiting for: sleep, signal, message, jobs (child jobs). A "
        "workflow that waits for several things is counted under each. Each count is capped at 10,000. Absent if "
        "counting takes longer than a second.",
        ("waits_for",),
    ),
    (
        "waiting_oldest_seconds",
        "How long the first waiting workflow has been waiting for a signal, a message or child jobs. 0 if none is "
        "waiting.",
        ("waits_for",),
    ),
    (
        "schedules_late",
        "Schedules that are more than a minute late.",
    ),
    (
        "schedules",
        "Schedules by state: open (active), paused, broken (the next scheduled time cannot be computed), retired (no "
        "running supervisor declares the schedule).",
        ("state",),
    ),
    ("schedule_overdue_seconds", "Delay of the most overdue schedule. 0 if none is late."),
    (
        "outbox_pending",
        "Outbox events that have not been published yet. The count is capped at 2,000 for each of the 64 partitions.",
    ),
    (
        "outbox_oldest_seconds",
        "The relay's lag: the age of the first unpublished event, or 0 if there is none. With Debezium, the age of the "
        "last confirmed heartbeat.",
    ),
    ("outbox_retrying", "Pending events that a broker has rejected at least once."),
    (
        "outbox_parked",
        "Events that are parked because the broker rejected them too many times. Each one blocks later events with the "
        "same key, unless SUPERVISOR_OUTBOX_AFTER_PARKING is pass.",
    ),
    ("outbox_unled_parts", "Outbox partitions that have no running relay. Their events are not being published."),
    ("outbox_relays", "Running relays, by state of their broker: up or down.", ("broker",)),
    ("inbox_parked", "Events from a broker that could not be turned into jobs."),
    (
        "queue_jobs_limit",
        "The cap on the counts of due and scheduled jobs in supervisor_queue_jobs. It applies to each combination of "
        "queue and priority.",
    ),
    (
        "queue_lanes",
        "Combinations of queue and priority (lanes) in use. Jobs that run in isolation after a crash have separate "
        "lanes.",
    ),
    (
        "table_rows",
        "Rows of a table, estimated by the server's statistics. The value for history covers all daily partitions.",
        ("table",),
    ),
    ("table_dead_rows", "Dead rows that vacuum has not removed yet, estimated by the server's statistics.", ("table",)),
    ("table_bytes", "Size of a table with its indexes.", ("table",)),
    (
        "table_bloat_bytes",
        "Estimated bloat of a table, excluding indexes: the space beyond what its rows need.",
        ("table",),
    ),
    (
        "table_vacuum_age_seconds",
        "Time since a table was last vacuumed. Absent if it has never been vacuumed.",
        ("table",),
    ),
    ("index_bytes", "Size of an index.", ("index",)),
    ("index_bloat_bytes", "Estimated bloat of an index: the space beyond what its entries need.", ("index",)),
    (
        "oldest_snapshot_seconds",
        "Age of the oldest transaction that prevents vacuum from removing dead rows, by owner: supervisor (this "
        "supervisor), session, standby, prepared. 0 if there is none. supervisor doctor and the log identify the "
        "transaction.",
        ("owner",),
    ),
    (
        "oldest_snapshot_transactions",
        "Like supervisor_oldest_snapshot_seconds, but measured as the number of transactions started since the "
        "snapshot. This metric also covers replication slots, and does not need the privilege to see other sessions.",
        ("owner",),
    ),
    (
        "replication_slots",
        "Replication slots of the server: active if a reader is connected, else inactive.",
        ("state",),
    ),
    (
        "replication_slot_bytes",
        "Write-ahead log that the server keeps for a replication slot: the largest value of all slots.",
    ),
    (
        "notification_queue_ratio",
        "Fraction of the server's notification queue that is in use. At 1, any commit that sends a notification fails.",
    ),
    ("database_connections", "Connections in use on the database server."),
    ("database_connections_limit", "Maximum number of connections that the database server accepts."),
)
#: The description of each gauge, by its name without the prefix.
GAUGE_DESCRIPTIONS: Final[Mapping[str, MetricDescription]] = {
    name: MetricDescription(f"supervisor_{name}", "gauge", text, labels[0] if labels else ())
    for name, text, *labels in (*_SUPERVISOR_GAUGES, *_DATABASE_GAUGES)
}


class Gauges(Collector):
    """The gauges. The parent's event loop writes them, and any thread may collect them."""

    def __init__(self, *, now: Callable[[], float] = time.monotonic) -> None:
        self._now = now
        self._groups: Mapping[str, tuple[float, GaugeValues]] = {}
        self._callbacks: list[Callable[[], GaugeValues]] = []

    def put(self, group: str, values: GaugeValues, *, good_for_s: float) -> None:
        """Replace the values of *group* with *values*. The page shows them for *good_for_s* seconds at most."""
        self._groups = {**self._groups, group: (self._now() + good_for_s, values)}

    def add_collector(self, callback: Callable[[], GaugeValues]) -> None:
        """Call *callback* each time the page is made. It must be fast, and safe to call from another thread."""
        self._callbacks.append(callback)

    def collect(self) -> Iterator[Metric]:
        now = self._now()
        valid_groups = [values for expires_at, values in self._groups.values() if now < expires_at]
        for values in (*(callback() for callback in self._callbacks), *valid_groups):
            for name, rows in values.items():
                description = GAUGE_DESCRIPTIONS[name]
                family = GaugeMetricFamily(description.name, description.help, labels=description.labels)
                for labels, value in rows.items():
                    family.add_metric(labels, value)
                if family.samples:
                    yield family
