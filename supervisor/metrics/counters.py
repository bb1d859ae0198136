"""The metrics that the processes of the service count themselves.

The help text of a metric says what its values mean. Prometheus shows it, and docs/metrics.md is made from it.
"""

from typing import Final, NamedTuple

from prometheus_client import Counter, Gauge, Histogram

RUN_SECONDS: Final = (0.005, 0.02, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30, 60, 300, 1800)
WAIT_SECONDS: Final = (0.005, 0.02, 0.05, 0.1, 0.25, 0.5, 1, 5, 15, 60, 300, 1800, 7200)
TRIP_SECONDS: Final = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1, 5, 30)
LAG_SECONDS: Final = (0.001, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1, 5)
BATCH_SIZES: Final = (0, 1, 2, 5, 10, 20, 50, 100, 200, 500)


class Described(NamedTuple):
    """The description of a metric, for docs/metrics.md."""

    name: str
    type: str
    help: str
    labels: tuple[str, ...] = ()


class Metrics:
    """The service's own metrics. Get them from `metrics()`, after `setup`. Without `setup`, no page shows them."""

    def __init__(self) -> None:
        self.described: list[Described] = []

        def counter(name: str, text: str, *labels: str) -> Counter:
            self.described.append(Described(f"supervisor_{name}", "counter", text, labels))
            return Counter(f"supervisor_{name}", text, labels, registry=None)

        def gauge(name: str, text: str, *labels: str) -> Gauge:
            self.described.append(Described(f"supervisor_{name}", "gauge", text, labels))
            return Gauge(f"supervisor_{name}", text, labels, registry=None, multiprocess_mode="livesum")

        def histogram(name: str, text: str, buckets: tuple[float, ...], *labels: str) -> Histogram:
            self.described.append(Described(f"supervisor_{name}", "histogram", text, labels))
            return Histogram(f"supervisor_{name}", text, labels, registry=None, buckets=buckets)

        self.jobs = counter(
            "jobs_total",
            "Runs that ended, by what happened to the job. done, dead, cancelled: the job has ended. failed, "
            "snoozed: it runs again later. waiting: it waits in a step. crashed: its worker died while it ran alone. "
            "suspect: its worker died while it ran several jobs. interrupted: a drain stopped it. The last three are "
            "queued again. unavailable: it waits for a provider that it needs. expired: it was cancelled because it "
            "had not started in time. A run is counted when the database has stored its end. Jobs whose lease expired "
            "have the kind other.",
            "queue",
            "kind",
            "outcome",
        )
        self.retries = counter(
            "retries_total", "Started runs that were not the first attempt of their job.", "queue", "kind"
        )
        self.steps = counter(
            "steps_total",
            "Steps of durable jobs that ended: step (a function), transaction, sleep, signal or message (a wait for "
            "one), jobs (a wait for gathered jobs). failed: a try of the function or transaction raised an error, the "
            "signal or message did not come in time, or a gathered job failed. A stored value that is used again is "
            "not counted.",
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
            "Time from when a wake-up reached a worker until the first job that it found started.",
            TRIP_SECONDS,
        )
        self.unknown_kinds = counter("unknown_kinds_total", "Jobs put back because the worker has no handler for them.")
        self.claims = counter("claims_total", "Statements that claim jobs.")
        self.claim_batch = histogram("claim_batch", "Jobs per claim.", BATCH_SIZES)
        self.claim_seconds = histogram(
            "claim_seconds",
            "Round trip of a statement that claims jobs. It may also store results.",
            TRIP_SECONDS,
        )
        self.ack_batch = histogram("ack_batch", "Results stored per statement.", BATCH_SIZES)
        self.ack_seconds = histogram(
            "ack_seconds", "Time from the end of a run until its result was stored.", TRIP_SECONDS
        )
        self.leases_lost = counter("leases_lost_total", "Results dropped because the run had lost its lease.")
        self.released = counter(
            "released_total",
            "Jobs returned to the queue before they started, by reason. This costs them no attempt.",
            "queue",
            "reason",
        )
        self.reaped = counter(
            "reaped_total",
            "Jobs charged with a crash because their lease expired: their supervisor or machine was lost.",
        )
        self.crashes = counter(
            "crashes_total", "Workers that died by themselves, by name of the signal or exit code.", "signal"
        )
        self.restarts = counter(
            "restarts_total", "Workers started to replace another one, by the reason why that one ended.", "reason"
        )
        self.workers = gauge("workers", "Workers by state: starting, ready, draining, killed.", "state")
        self.slots = gauge("slots", "How many jobs can run at the same time.")
        self.slots_busy = gauge("slots_busy", "Jobs that run now.")
        self.pool_connections = gauge(
            "pool_connections",
            "Connections for the transactions of handlers. open: all; idle: unused; waiting: callers that wait for "
            "one.",
            "state",
        )
        self.listening = gauge("listening", "1 while LISTEN works, 0 while the supervisor polls for jobs.")
        self.notices = counter("notices_total", "Notifications received.")
        self.polls = counter("polls_total", "Polls for due jobs that were not caused by a notification.")
        self.poll_interval_seconds = gauge(
            "poll_interval_seconds", "Current time between two polls. It is shorter while LISTEN does not work."
        )
        self.wakes = counter("wakes_total", "Workers woken, by reason.", "reason")
        self.loop_lag_seconds = histogram(
            "loop_lag_seconds",
            "Delay of the supervisor's event loop: how late its timers fired.",
            LAG_SECONDS,
        )
        self.outbox_events = counter(
            "outbox_events_total",
            "Events sent to the broker, by its answer: published; refused, to be tried again; parked, refused too "
            "often.",
            "outcome",
        )
        self.consumed_events = counter(
            "consumed_events_total",
            "Events consumed from a broker. received: became a job; duplicate: dropped; parked: cannot become a job.",
            "outcome",
        )
        self.consumers = gauge(
            "consumers", "Consumers of events in this supervisor, by state of their broker: up or down.", "broker"
        )
        self.schedule_fired = counter(
            "schedule_fired_total", "Ticks of cron entries that this supervisor has fired.", "kind"
        )
        self.schedule_skipped = counter(
            "schedule_skipped_total",
            "Ticks of cron entries that added no job: they were missed, or another job had the entry's unique key.",
            "kind",
        )
        self.schedule_late_seconds = histogram(
            "schedule_late_seconds",
            "Time from a tick of a cron entry until its job was added, by the database's clock.",
            WAIT_SECONDS,
        )
        self.vacuums = counter(
            "vacuums_total",
            "Vacuums by this supervisor. done: dead rows were removed; in_vain: something, such as an old snapshot, "
            "keeps them.",
            "outcome",
        )
        self.rebuilds = counter(
            "index_rebuilds_total",
            "Rebuilds of bloated indexes by this supervisor: done, failed, or gave_way because another session "
            "waited for a lock. The last two are tried again.",
            "outcome",
        )
        self.upkeep_late = gauge(
            "upkeep_late_seconds",
            "How long this supervisor has worked or failed at a chore without catching up. The chore gates admits "
            "waiting jobs, and each other one removes a kind of old rows.",
            "chore",
        )
        self.set_aside = counter(
            "upkeep_set_aside_total", "Times that upkeep has failed on one job or key, and has gone on without it."
        )
        self.errors = counter("errors_total", "Errors of the supervisor itself, by where they occurred.", "where")
        self.log_lines_dropped = counter(
            "log_lines_dropped_total", "Log lines dropped because their reader was too slow."
        )


_metrics: Metrics | None = None


def metrics() -> Metrics:
    """The metrics of this process. The first call creates them."""
    global _metrics
    if _metrics is None:
        _metrics = Metrics()
    return _metrics
