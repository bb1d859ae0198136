"""The metrics that the processes of the service count themselves.

The help text of a metric says what its values mean. Prometheus shows it, and docs/metrics.md is made from it.
"""

import threading
from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

from prometheus_client import Counter, Gauge, Histogram

RUN_SECONDS: Final = (0.005, 0.02, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30, 60, 300, 1800)
WAIT_SECONDS: Final = (0.005, 0.02, 0.05, 0.1, 0.25, 0.5, 1, 5, 15, 60, 300, 1800, 7200)
WORKFLOW_SECONDS: Final = (*RUN_SECONDS[:-2], 120, 300, 900, 3600, 4 * 3600, 86_400, 7 * 86_400, 30 * 86_400)
ROUND_TRIP_BUCKETS: Final = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1, 5, 30)
LAG_SECONDS: Final = (0.001, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1, 5)
BATCH_SIZE_BUCKETS: Final = (0, 1, 2, 5, 10, 20, 50, 100, 200, 500)


class MetricDescription(NamedTuple):
    """The description of a metric, for docs/metrics.md."""

    name: str
    type: str
    help: str
    labels: tuple[str, ...] = ()


_creating: Final = threading.RLock()  # two objects for one metric would overwrite each other's values


class _Declared[M]:
    """A field of `Metrics`, whose metric is created when it is first read."""

    def __init__(self, description: MetricDescription, metric_class: Callable[..., M], **options: object) -> None:
        self.description = description
        self._create = partial(
            metric_class, description.name, description.help, description.labels, registry=None, **options
        )

    def __set_name__(self, owner: type, field: str) -> None:
        self._field = field

    def __get__(self, metrics: Metrics, owner: type) -> M:
        with _creating:
            if self._field not in vars(metrics):
                vars(metrics)[self._field] = self._create()
        metric: M = vars(metrics)[self._field]
        return metric


def _counter(name: str, text: str, *labels: str) -> _Declared[Counter]:
    return _Declared(MetricDescription(f"supervisor_{name}", "counter", text, labels), Counter)


def _gauge(name: str, text: str, *labels: str) -> _Declared[Gauge]:
    return _Declared(MetricDescription(f"supervisor_{name}", "gauge", text, labels), Gauge, multiprocess_mode="livesum")


def _histogram(name: str, text: str, buckets: tuple[float, ...], *labels: str) -> _Declared[Histogram]:
    return _Declared(MetricDescription(f"supervisor_{name}", "histogram", text, labels), Histogram, buckets=buckets)


class Metrics:
    """The service's own metrics. Get them from `metrics()`, after `setup`. Without `setup`, no page shows them.

    A metric without labels is on the page, as 0, once any process has created it. So only short-lived processes create
    their metrics *on_demand*.
    """

    def __init__(self, *, on_demand: bool = False) -> None:
        declared = {name: field for name, field in vars(Metrics).items() if isinstance(field, _Declared)}
        self.descriptions = [field.description for field in declared.values()]
        for name in () if on_demand else declared:
            getattr(self, name)

    jobs = _counter(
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
    retries = _counter("retries_total", "Runs started for any attempt after a job's first.", "queue", "kind")
    steps = _counter(
        "steps_total",
        "Finished workflow steps. step_kind is step (a function call), transaction, sleep, signal or message (a "
        "wait for one), or jobs (a wait for child jobs). The outcome is failed if an attempt of the function or "
        "transaction raised an error, the wait timed out, or a child job failed. Steps that return a recorded "
        "result during a replay are not counted.",
        "step_kind",
        "outcome",
    )
    step_seconds = _histogram(
        "step_seconds",
        "Time of each step that supervisor_steps_total counts: of one attempt of a function or transaction, or of a "
        "whole wait, including the time without a worker. kind is the workflow's kind. The Workflows page of the "
        "dashboard differs for a step that was retried: it counts from the first attempt to the last.",
        WORKFLOW_SECONDS,
        "kind",
        "step_kind",
        "step",
    )
    workflow_seconds = _histogram(
        "workflow_seconds",
        "Time from when a workflow was enqueued until it succeeded, including its waits and retries.",
        WORKFLOW_SECONDS,
        "kind",
    )
    job_run_seconds = _histogram(
        "job_run_seconds",
        "Time that a run spent in the handler. A workflow has another run after each wait.",
        RUN_SECONDS,
        "queue",
        "kind",
    )
    job_wait_seconds = _histogram(
        "job_wait_seconds",
        "Time from when a job was due until it started, by the database's clock.",
        WAIT_SECONDS,
        "queue",
        "kind",
    )
    wake_seconds = _histogram(
        "wake_seconds",
        "Time from a worker being woken until it started the first job that it found.",
        ROUND_TRIP_BUCKETS,
    )
    unknown_kinds = _counter(
        "unknown_kinds_total", "Jobs returned to the queue because the worker has no handler for their kind."
    )
    claims = _counter("claims_total", "SQL statements sent to claim jobs.")
    claim_batch = _histogram("claim_batch", "Jobs per claim.", BATCH_SIZE_BUCKETS)
    claim_seconds = _histogram(
        "claim_seconds",
        "Round-trip time of a statement that claims jobs. The same statement can also store results.",
        ROUND_TRIP_BUCKETS,
    )
    ack_batch = _histogram("ack_batch", "Results stored per statement.", BATCH_SIZE_BUCKETS)
    ack_seconds = _histogram(
        "ack_seconds", "Time from the end of a run until its result was stored.", ROUND_TRIP_BUCKETS
    )
    leases_lost = _counter("leases_lost_total", "Results discarded because the job's lease had expired.")
    released = _counter(
        "released_total",
        "Jobs returned to the queue before they started, by reason. This does not count as an attempt.",
        "queue",
        "reason",
    )
    reaped = _counter(
        "reaped_total",
        "Jobs whose lease expired because their supervisor or machine was lost. This counts as a crash of the job.",
    )
    crashes = _counter("crashes_total", "Workers that died unexpectedly, by signal name or exit code.", "signal")
    restarts = _counter("restarts_total", "Worker restarts, by the reason why the previous worker exited.", "reason")
    workers = _gauge("workers", "Workers by state: starting, ready, draining, killed.", "state")
    extra_workers = _gauge(
        "extra_workers", "Temporary workers by role: quarantine, suspect, retired, isolated.", "role"
    )
    quarantined = _gauge("quarantined", "1 while a kind is in quarantine, because it has had a worker killed.", "kind")
    slots = _gauge("slots", "Number of jobs that can run at the same time.")
    slots_busy = _gauge("slots_busy", "Number of jobs that are running.")
    pool_connections = _gauge(
        "pool_connections",
        "Pooled connections for the transactions of handlers. open: all connections. idle: connections not in use. "
        "waiting: callers waiting for a connection.",
        "state",
    )
    listening = _gauge("listening", "1 while LISTEN works, 0 while the supervisor polls for jobs.")
    notices = _counter("notices_total", "Notifications received.")
    polls = _counter("polls_total", "Polls for due jobs that were not caused by a notification.")
    poll_interval_seconds = _gauge(
        "poll_interval_seconds",
        "Current interval between polls. The interval is shorter while LISTEN is not working.",
    )
    wakes = _counter("wakes_total", "Workers woken, by reason.", "reason")
    loop_lag_seconds = _histogram(
        "loop_lag_seconds",
        "Delay of the supervisor's event loop: how late its timers fired.",
        LAG_SECONDS,
    )
    outbox_events = _counter(
        "outbox_events_total",
        "Outbox events sent to the broker, by outcome. published: accepted. refused: rejected, and will be "
        "retried. parked: rejected too many times.",
        "outcome",
    )
    consumed_events = _counter(
        "consumed_events_total",
        "Events consumed from a broker, by outcome. received: a job was enqueued. duplicate: the event was "
        "dropped. parked: the event could not be turned into a job.",
        "outcome",
    )
    consumers = _gauge(
        "consumers", "Consumers of events in this supervisor, by state of their broker: up or down.", "broker"
    )
    schedule_fired = _counter(
        "schedule_fired_total", "Scheduled times for which this supervisor enqueued a job.", "kind"
    )
    schedule_skipped = _counter(
        "schedule_skipped_total",
        "Scheduled times for which no job was enqueued, because the run was missed or another job held the "
        "schedule's unique key.",
        "kind",
    )
    schedule_late_seconds = _histogram(
        "schedule_late_seconds",
        "Delay from a scheduled time until its job was enqueued, by the database's clock.",
        WAIT_SECONDS,
    )
    vacuums = _counter(
        "vacuums_total",
        "Vacuums run by this supervisor. done: dead rows were removed. in_vain: the dead rows could not be "
        "removed, for example because of an old snapshot.",
        "outcome",
    )
    rebuilds = _counter(
        "index_rebuilds_total",
        "Rebuilds of bloated indexes by this supervisor, by outcome: done, failed, or gave_way (abandoned because "
        "another session was waiting for a lock). Failed and abandoned rebuilds are retried.",
        "outcome",
    )
    maintenance_lag_seconds = _gauge(
        "upkeep_late_seconds",
        "How long a maintenance task of this supervisor has been behind, because it fails or has too much work. "
        "The task named gates unblocks waiting jobs. Each of the other tasks deletes one type of old rows.",
        "chore",
    )
    set_aside = _counter(
        "upkeep_set_aside_total", "Times that a maintenance task failed on one job or key and skipped it."
    )
    errors = _counter("errors_total", "Internal errors of the supervisor, by where they occurred.", "where")
    log_lines_dropped = _counter(
        "log_lines_dropped_total", "Log lines dropped because the process that reads the log was too slow."
    )


_metrics: Metrics | None = None


def metrics(*, on_demand: bool = False) -> Metrics:
    """The metrics of this process. The first call creates them."""
    global _metrics
    if _metrics is None:
        _metrics = Metrics(on_demand=on_demand)
    return _metrics
