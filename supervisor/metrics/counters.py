"""The metrics that the processes of the service count themselves.

The help text of a metric says what its values mean. Prometheus shows it, and docs/metrics.md is made from it.
"""

from typing import Final, NamedTuple

from prometheus_client import Counter, Gauge, Histogram

RUN_SECONDS: Final = (0.005, 0.02, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30, 60, 300, 1800)
WAIT_SECONDS: Final = (0.005, 0.02, 0.05, 0.1, 0.25, 0.5, 1, 5, 15, 60, 300, 1800, 7200)
ROUND_TRIP_BUCKETS: Final = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1, 5, 30)
LAG_SECONDS: Final = (0.001, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1, 5)
BATCH_SIZE_BUCKETS: Final = (0, 1, 2, 5, 10, 20, 50, 100, 200, 500)


class MetricDescription(NamedTuple):
    """The description of a metric, for docs/metrics.md."""

    name: str
    type: str
    help: str
    labels: tuple[str, ...] = ()


class Metrics:
    """The service's own metrics. Get them from `metrics()`, after `setup`. Without `setup`, no page shows them."""

    def __init__(self) -> None:
        self.descriptions: list[MetricDescription] = []

        def counter(name: str, text: str, *labels: str) -> Counter:
            self.descriptions.append(MetricDescription(f"supervisor_{name}", "counter", text, labels))
            return Counter(f"supervisor_{name}", text, labels, registry=None)

        def gauge(name: str, text: str, *labels: str) -> Gauge:
            self.descriptions.append(MetricDescription(f"supervisor_{name}", "gauge", text, labels))
            return Gauge(f"supervisor_{name}", text, labels, registry=None, multiprocess_mode="livesum")

        def histogram(name: str, text: str, buckets: tuple[float, ...], *labels: str) -> Histogram:
            self.descriptions.append(MetricDescription(f"supervisor_{name}", "histogram", text, labels))
            return Histogram(f"supervisor_{name}", text, labels, registry=None, buckets=buckets)

        self.jobs = counter(
            "jobs_total",
            "Completed runs, by outcome. done, dead, cancelled: the job reached that final status. failed, snoozed: "
            "the job will run again later. waiting: a workflow is waiting in a step. crashed: the worker died while "
            "running only this job. suspect: the worker died while running several jobs. interrupted: a graceful "
            "shutdown (drain) stopped the run. Crashed, suspect and interrupted jobs are queued again. unavailable: "
            "the job is waiting for an unavailable dependency. expired: the job was cancelled because it did not start "
            "in time. A run is counted once its outcome is stored in the database. Jobs whose lease expired are "
            "counted under the kind other.",
            "queue",
            "kind",
            "outcome",
        )
        self.retries = counter("retries_total", "Runs started for any attempt after a job's first.", "queue", "kind")
        self.steps = counter(
            "steps_total",
            "Finished workflow steps. step_kind is step (a function call), transaction, sleep, signal or message (a "
            "wait for one), or jobs (a wait for child jobs). The outcome is failed if an attempt of the function or "
            "transaction raised an error, the wait timed out, or a child job failed. Steps that return a recorded "
            "result during a replay are not counted.",
            "step_kind",
            "outcome",
        )
        self.job_run_seconds = histogram(
            "job_run_seconds", "Time that a run spent in the handler.", RUN_SECONDS, "queue", "kind"
        )
        self.job_wait_seconds = histogram(
            "job_wait_seconds",
            "Time from when a job was due until it started, by the database's clock.",
            WAIT_SECONDS,
            "queue",
            "kind",
        )
        self.wake_seconds = histogram(
            "wake_seconds",
            "Time from a worker being woken until it started the first job that it found.",
            ROUND_TRIP_BUCKETS,
        )
        self.unknown_kinds = counter(
            "unknown_kinds_total", "Jobs returned to the queue because the worker has no handler for their kind."
        )
        self.claims = counter("claims_total", "SQL statements sent to claim jobs.")
        self.claim_batch = histogram("claim_batch", "Jobs per claim.", BATCH_SIZE_BUCKETS)
        self.claim_seconds = histogram(
            "claim_seconds",
            "Round-trip time of a statement that claims jobs. The same statement can also store results.",
            ROUND_TRIP_BUCKETS,
        )
        self.ack_batch = histogram("ack_batch", "Results stored per statement.", BATCH_SIZE_BUCKETS)
        self.ack_seconds = histogram(
            "ack_seconds", "Time from the end of a run until its result was stored.", ROUND_TRIP_BUCKETS
        )
        self.leases_lost = counter("leases_lost_total", "Results discarded because the job's lease had expired.")
        self.released = counter(
            "released_total",
            "Jobs returned to the queue before they started, by reason. This does not count as an attempt.",
            "queue",
            "reason",
        )
        self.reaped = counter(
            "reaped_total",
            "Jobs whose lease expired because their supervisor or machine was lost. This counts as a crash of the job.",
        )
        self.crashes = counter(
            "crashes_total", "Workers that died unexpectedly, by signal name or exit code.", "signal"
        )
        self.restarts = counter(
            "restarts_total", "Worker restarts, by the reason why the previous worker exited.", "reason"
        )
        self.workers = gauge("workers", "Workers by state: starting, ready, draining, killed.", "state")
        self.extra_workers = gauge(
            "extra_workers", "Temporary workers by role: quarantine, suspect, retired, isolated.", "role"
        )
        self.quarantined = gauge(
            "quarantined", "1 while a kind is in quarantine, because it has had a worker killed.", "kind"
        )
        self.slots = gauge("slots", "Number of jobs that can run at the same time.")
        self.slots_busy = gauge("slots_busy", "Number of jobs that are running.")
        self.pool_connections = gauge(
            "pool_connections",
            "Pooled connections for the transactions of handlers. open: all connections. idle: connections not in use. "
            "waiting: callers waiting for a connection.",
            "state",
        )
        self.listening = gauge("listening", "1 while LISTEN works, 0 while the supervisor polls for jobs.")
        self.notices = counter("notices_total", "Notifications received.")
        self.polls = counter("polls_total", "Polls for due jobs that were not caused by a notification.")
        self.poll_interval_seconds = gauge(
            "poll_interval_seconds",
            "Current interval between polls. The interval is shorter while LISTEN is not working.",
        )
        self.wakes = counter("wakes_total", "Workers woken, by reason.", "reason")
        self.loop_lag_seconds = histogram(
            "loop_lag_seconds",
            "Delay of the supervisor's event loop: how late its timers fired.",
            LAG_SECONDS,
        )
        self.outbox_events = counter(
            "outbox_events_total",
            "Outbox events sent to the broker, by outcome. published: accepted. refused: rejected, and will be "
            "retried. parked: rejected too many times.",
            "outcome",
        )
        self.consumed_events = counter(
            "consumed_events_total",
            "Events consumed from a broker, by outcome. received: a job was enqueued. duplicate: the event was "
            "dropped. parked: the event could not be turned into a job.",
            "outcome",
        )
        self.consumers = gauge(
            "consumers", "Consumers of events in this supervisor, by state of their broker: up or down.", "broker"
        )
        self.schedule_fired = counter(
            "schedule_fired_total", "Scheduled times for which this supervisor enqueued a job.", "kind"
        )
        self.schedule_skipped = counter(
            "schedule_skipped_total",
            "Scheduled times for which no job was enqueued, because the run was missed or another job held the "
            "schedule's unique key.",
            "kind",
        )
        self.schedule_late_seconds = histogram(
            "schedule_late_seconds",
            "Delay from a scheduled time until its job was enqueued, by the database's clock.",
            WAIT_SECONDS,
        )
        self.vacuums = counter(
            "vacuums_total",
            "Vacuums run by this supervisor. done: dead rows were removed. in_vain: the dead rows could not be "
            "removed, for example because of an old snapshot.",
            "outcome",
        )
        self.rebuilds = counter(
            "index_rebuilds_total",
            "Rebuilds of bloated indexes by this supervisor, by outcome: done, failed, or gave_way (abandoned because "
            "another session was waiting for a lock). Failed and abandoned rebuilds are retried.",
            "outcome",
        )
        self.maintenance_lag_seconds = gauge(
            "upkeep_late_seconds",
            "How long a maintenance task of this supervisor has been behind, because it fails or has too much work. "
            "The task named gates unblocks waiting jobs. Each of the other tasks deletes one type of old rows.",
            "chore",
        )
        self.set_aside = counter(
            "upkeep_set_aside_total", "Times that a maintenance task failed on one job or key and skipped it."
        )
        self.errors = counter("errors_total", "Internal errors of the supervisor, by where they occurred.", "where")
        self.log_lines_dropped = counter(
            "log_lines_dropped_total", "Log lines dropped because the process that reads the log was too slow."
        )


_metrics: Metrics | None = None


def metrics() -> Metrics:
    """The metrics of this process. The first call creates them."""
    global _metrics
    if _metrics is None:
        _metrics = Metrics()
    return _metrics
