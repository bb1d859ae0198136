"""Gauges of the service, the queues and the database, which the parent keeps in memory.

    put       a timer calls it with new values from the database, and how long these are valid
    ask       called once at the start, with a function that computes values for each page, such as ages
    collect   the thread that makes the page calls it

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

from supervisor.metrics.counters import Described

Values = Mapping[str, Mapping[tuple[str, ...], float]]
"""For each metric, by its name without the prefix: a value for each combination of labels."""

_OF_SERVICE: Final = (
    ("build_info", "Always 1. The label is the running version.", ("version",)),
    ("ready", "1 while /readyz succeeds: jobs can be run."),
    ("degraded", "1 while something does not work as it should. The reasons are those of /readyz.", ("reason",)),
    ("database_up", "1 while the supervisor's statements reach the database."),
    ("lease_renewal_age_seconds", "Time since the workers' leases were last renewed."),
    (
        "part_success_age_seconds",
        "Time since this part of the supervisor last succeeded. It also grows while the part has nothing to do.",
        ("part",),
    ),
    (
        "part_trying_seconds",
        "How long this part of the supervisor has been trying without success. 0 while it succeeds or has nothing "
        "to do. docs/operations.md lists the parts.",
        ("part",),
    ),
    (
        "refresh_age_seconds",
        "Time since the figures of the queues or tables were last read. A relay's own page has it for the "
        "figures of the outbox.",
        ("figures",),
    ),
)
_OF_DATABASE: Final = (
    (
        "queue_jobs",
        "Jobs by queue and status: due (can run now), scheduled (due later), waiting (in a step, at a gate, or for a "
        "need), running, dead. Counting stops at a limit: see supervisor_queue_jobs_at_least. Queues that neither "
        "handlers nor settings name are added up as other.",
        ("queue", "status"),
    ),
    (
        "queue_jobs_at_least",
        "1 if this value of supervisor_queue_jobs is a lower bound, 0 if it is exact.",
        ("queue", "status"),
    ),
    (
        "queue_oldest_seconds",
        "How long the first due job has waited, and how long the first running job has run. 0 if there is none.",
        ("queue", "status"),
    ),
    (
        "stuck_jobs",
        "Running jobs that have shown no progress for far longer than their kind usually runs. docs/operations.md has "
        "the rule, under SupervisorJobStuck.",
        ("kind",),
    ),
    (
        "workers_wanted",
        "How many workers the queue needs for its running jobs, and so that its due jobs wait no longer than "
        "SUPERVISOR_TARGET_AGE_S. Missing without this setting.",
        ("queue",),
    ),
    ("queue_paused", "1 while the queue is paused: nothing is claimed from it.", ("queue",)),
    ("queue_paused_seconds", "How long the queue has been paused. 0 while it is not.", ("queue",)),
    (
        "queue_running_limit",
        "The max_running of the queue: how many of its jobs may run in the whole cluster. Missing without a limit.",
        ("queue",),
    ),
    (
        "queue_rate_limit",
        "The rate of the queue, in starts per second, averaged over its period. Missing without a rate.",
        ("queue",),
    ),
    (
        "queue_held_jobs",
        "Due jobs that cannot start now because of a setting of their queue: paused; max_running (no permit is "
        "free, or the running jobs are not counted yet); rate (the next start is not due yet).",
        ("queue", "reason"),
    ),
    (
        "gate_jobs",
        "Jobs that wait at a gate: parents (for other jobs), order (for their turn in an ordering key), "
        "concurrency (for a permit of a concurrency key), rate (for their time in a rate key). Counting stops at "
        "10,000 for each gate. Missing while counting takes longer than a second.",
        ("gate",),
    ),
    (
        "gate_oldest_seconds",
        "How long the first job at the gate has been due: without the gate it would have run then. 0 if there is none.",
        ("gate",),
    ),
    (
        "gate_late_seconds",
        "How long a gate has been waiting for a supervisor to look at it and let jobs pass. 0 if none is overdue.",
    ),
    (
        "need_closed_seconds",
        "How long something that jobs need, such as a payment provider, has been unavailable, or closed by an "
        "operator. Missing while it works. At most 20 are named, those with the longest outages.",
        ("need",),
    ),
    ("need_jobs", "Jobs that wait until this need is available again.", ("need",)),
    (
        "failed_jobs",
        "Jobs by the class of their last error, and what became of them: dead, or retried within a week. The first 20 "
        "classes that the supervisor meets have series of their own. Counting stops at 10,000 for each failure.",
        ("error", "status"),
    ),
    (
        "failures",
        "Distinct failures, by when they happened: new (first within the last hour), recent (again within the last "
        "hour), past. The page Failures of the dashboard lists them.",
        ("seen",),
    ),
    (
        "waiting_jobs",
        "Jobs that wait in a step, by what they wait for: sleep (a time), signal, message, jobs. A job that waits for "
        "several things is counted for each. Counting stops at 10,000 for each. Missing while counting takes longer "
        "than a second.",
        ("waits_for",),
    ),
    (
        "waiting_oldest_seconds",
        "How long the first job has waited for a signal, a message, or other jobs. 0 if none waits.",
        ("waits_for",),
    ),
    (
        "schedules_late",
        "Cron entries that are more than a minute late.",
    ),
    (
        "schedules",
        "Cron entries by state: open, paused, broken (their next tick cannot be computed), retired (no running "
        "supervisor declares them).",
        ("state",),
    ),
    ("schedule_overdue_seconds", "Delay of the most overdue cron entry. 0 if none is late."),
    (
        "outbox_pending",
        "Events in the outbox that are not published yet. Counting stops at 2,000 in each of the 64 parts.",
    ),
    (
        "outbox_oldest_seconds",
        "Age of the first event that is not published yet: the relay's lag. 0 if there is none. With Debezium, the age "
        "of its last confirmed heartbeat.",
    ),
    ("outbox_retrying", "Pending events that a broker has refused at least once."),
    (
        "outbox_parked",
        "Events that a broker has refused too often. Each holds back later events of its key, unless "
        "SUPERVISOR_OUTBOX_AFTER_PARKING is pass.",
    ),
    ("outbox_unled_parts", "Parts of the outbox without a running relay. Their events are not published."),
    ("outbox_relays", "Running relays, by state of their broker: up or down.", ("broker",)),
    ("inbox_parked", "Events from a broker that could not become a job."),
    (
        "queue_jobs_limit",
        "Where counting stops in supervisor_queue_jobs, for due and for scheduled jobs of each queue and priority.",
    ),
    ("queue_lanes", "Lanes in use: pairs of queue and priority. Jobs that run alone after a crash have their own."),
    ("table_rows", "Rows of a table, estimated by the server's statistics. history: all days together.", ("table",)),
    ("table_dead_rows", "Dead rows that vacuum has not removed yet, estimated by the server's statistics.", ("table",)),
    ("table_bytes", "Size of a table with its indexes.", ("table",)),
    ("table_bloat_bytes", "Estimated size of a table, without indexes, beyond what its rows need.", ("table",)),
    ("table_vacuum_age_seconds", "Time since a table was last vacuumed. Missing if it never was.", ("table",)),
    ("index_bytes", "Size of an index.", ("index",)),
    ("index_bloat_bytes", "Estimated size of an index beyond what its entries need.", ("index",)),
    (
        "oldest_snapshot_seconds",
        "Age of the oldest transaction that keeps vacuum from removing dead rows, by owner: supervisor (this "
        "one), session, standby, prepared. 0 if there is none. supervisor doctor and the log name the "
        "transaction.",
        ("owner",),
    ),
    (
        "oldest_snapshot_transactions",
        "Like supervisor_oldest_snapshot_seconds, but measured in transactions that have begun since. It also covers "
        "replication slots, and needs no right to see other sessions.",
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
        "Share of the server's notification queue that is in use. At 1, commits that notify fail.",
    ),
    ("database_connections", "Connections of the server in use."),
    ("database_connections_limit", "How many connections the server accepts."),
)
FACTS: Final[Mapping[str, Described]] = {
    name: Described(f"supervisor_{name}", "gauge", text, rest[0] if rest else ())
    for name, text, *rest in (*_OF_SERVICE, *_OF_DATABASE)
}


class Gauges(Collector):
    """The gauges. The parent's event loop writes them, and any thread may collect them."""

    def __init__(self, *, now: Callable[[], float] = time.monotonic) -> None:
        self._now = now
        self._groups: Mapping[str, tuple[float, Values]] = {}
        self._asked: list[Callable[[], Values]] = []

    def put(self, group: str, values: Values, *, good_for_s: float) -> None:
        """Replace the values of *group* with *values*. The page shows them for *good_for_s* seconds at most."""
        self._groups = {**self._groups, group: (self._now() + good_for_s, values)}

    def ask(self, figures: Callable[[], Values]) -> None:
        """Call *figures* each time the page is made. It must be fast, and safe to call from another thread."""
        self._asked.append(figures)

    def describe(self) -> list[Metric]:
        return []

    def collect(self) -> Iterator[Metric]:
        now = self._now()
        fresh = [values for until, values in self._groups.values() if now < until]
        for values in (*(figures() for figures in self._asked), *fresh):
            for name, rows in values.items():
                described = FACTS[name]
                family = GaugeMetricFamily(described.name, described.help, labels=described.labels)
                for labels, value in rows.items():
                    family.add_metric(labels, value)
                if family.samples:
                    yield family
