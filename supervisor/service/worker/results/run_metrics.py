"""Accumulates the metrics of a worker's runs, and writes them to the metrics files once per round trip.

    started            A run starts: records its wait time and the wake-up latency.
    stored             The database has stored a run: records its outcome and duration.
    succeeded          The same for a batch of successes.
    flush              Writes the sums, after each reply and before the runs leave the scoreboard.
    publish_run_count  The runs have left the scoreboard.
    tick               Writes the samples once a second, or sooner if there are many.
    step_ended         The database has stored a step. It is counted immediately, with the others of its round trip.

Every stored run must be counted exactly once, even if the worker is killed. So the scoreboard shows how many runs this
process has counted. After its death, the parent compares that number with the files and counts the rest
(parent/workers/recovery/crash_policy.py). The times of waits, round trips, steps and workflows are only samples, and
the last second of them may be lost.

Elsewhere: the metrics (core/metrics/counters.py).
"""

import time
from collections import Counter, defaultdict, deque
from collections.abc import Iterable, Mapping, Sequence
from functools import lru_cache
from typing import Any, Final

from supervisor.core.metrics import OTHER_LABEL, BatchedCounter, BatchedHistogram, Metrics, StepLabels, known_labels
from supervisor.core.metrics.counters import (
    BATCH_SIZE_BUCKETS,
    ROUND_TRIP_BUCKETS,
    RUN_SECONDS,
    WAIT_SECONDS,
    WORKFLOW_SECONDS,
)
from supervisor.core.model.step_names import cut_name
from supervisor.core.model.steps import STEP_KINDS
from supervisor.core.model.transitions import JobEvent
from supervisor.service.wire.scoreboard import Scoreboard
from supervisor.service.worker.state.run import Run

_ALERTED_OUTCOMES: Final = ("done", "failed", "dead", "crashed")
_SAMPLES_EVERY_S: Final = 1.0
_MANY_RUNS: Final = 200  # the samples of this many runs are written at the next tick, which keeps each flush short


class RunMetrics:
    """The metrics of one worker's runs. Use it only on the event loop, except for the ends of steps.

    Args:
        directory: That of the metrics files, in which the workers agree on the labels of steps.
    """

    def __init__(self, metrics: Metrics, board: Scoreboard, directory: str | None = None) -> None:
        self._board = board
        self._jobs = BatchedCounter(lambda: metrics.jobs, "queue", "kind", "outcome")
        self._released = BatchedCounter(lambda: metrics.released, "queue", "reason")
        self._retries = BatchedCounter(lambda: metrics.retries, "queue", "kind")
        self._steps = lru_cache(None)(lambda kind, outcome: metrics.steps.labels(step_kind=kind, outcome=outcome))
        self._step_labels = StepLabels(directory)
        self._ended_steps: deque[tuple[str, str, str, float]] = deque()  # job kind, step kind, name, seconds
        self._step_times = BatchedHistogram(lambda: metrics.step_seconds, WORKFLOW_SECONDS, "kind", "step_kind", "step")
        self._workflow_times = BatchedHistogram(lambda: metrics.workflow_seconds, WORKFLOW_SECONDS, "kind")
        self._runs = BatchedHistogram(lambda: metrics.job_run_seconds, RUN_SECONDS, "queue", "kind")
        self._waits = BatchedHistogram(lambda: metrics.job_wait_seconds, WAIT_SECONDS, "queue", "kind")
        self._acks = BatchedHistogram(lambda: metrics.ack_seconds, ROUND_TRIP_BUCKETS)
        self._wakes = BatchedHistogram(lambda: metrics.wake_seconds, ROUND_TRIP_BUCKETS)
        self._claims = BatchedCounter(lambda: metrics.claims)
        self._claim_sizes = BatchedHistogram(lambda: metrics.claim_batch, BATCH_SIZE_BUCKETS)
        self._ack_sizes = BatchedHistogram(lambda: metrics.ack_batch, BATCH_SIZE_BUCKETS)
        self._round_trips = BatchedHistogram(lambda: metrics.claim_seconds, ROUND_TRIP_BUCKETS)
        self._answers: list[tuple[int, int | None, float]] = []  # of each round trip: acked, claimed, seconds
        self._clock_offset_s = 0.0  # database time minus monotonic time
        self._woken_at = 0.0
        self._counted = 0
        self._counted_at_flush = 0
        self._samples_due = 0.0
        self.queue_numbers: Mapping[str, int] = Counter({name: n for n, name in enumerate(known_labels("queue"), 1)})
        """Each known queue's number on the scoreboard, from 1. A `Counter` returns 0 for any other, and adds no key."""

    def initialize_series(self, known: Iterable[tuple[str, str]]) -> None:
        """Create the series that alerts use with the value 0, for *known* pairs of queue and kind.

        Prometheus sees no increase in a series that begins at 1, so an alert would miss the first dead job of a kind.
        Jobs of lost workers have the kind "other" (parent/maintenance/sweeper.py), so each queue gets that series too.
        """
        for key in (*known, *((queue, OTHER_LABEL) for queue in (*known_labels("queue"), OTHER_LABEL))):
            for outcome in _ALERTED_OUTCOMES:
                self._jobs.inc((*key, outcome), 0)
        self._jobs.flush()
        for kind in STEP_KINDS:
            for outcome in ("done", "failed"):
                self._steps(kind, outcome)

    def record_round_trip(self, database_s: float, *, claimed: int | None, acked: int, sent: float) -> None:
        """Record a round trip.

        Args:
            database_s: The database's time in the answer.
            claimed: How many jobs the claim took; None if the round trip claimed nothing.
            acked: How many runs it acknowledged.
            sent: When it was sent (monotonic).
        """
        now = time.monotonic()
        self._clock_offset_s = database_s - now
        self._answers.append((acked, claimed, now - sent))

    def woken(self) -> None:
        """Note that the parent has sent a wake-up."""
        if not self._woken_at:
            self._woken_at = time.monotonic()

    def found_nothing(self) -> None:
        """Record a short claim after a wake-up, so that no later start is attributed to that wake-up."""
        self._woken_at = 0.0

    def started(self, run: Run) -> None:
        """Record the start of *run*."""
        job = run.job
        key = (job.queue, job.kind)
        waited = run.started + self._clock_offset_s - job.run_at
        self._waits.observe(waited if waited > 0 else 0.0, key)
        if job.attempt > 1:
            self._retries.inc(key)
        if self._woken_at:
            self._wakes.observe(run.started - self._woken_at)
            self._woken_at = 0.0

    def step_ended(self, run: object, kind: str, name: str, seconds: float) -> None:
        """Record that a step of *run* has succeeded after *seconds*. Any thread may call this."""
        self.steps_ended([(run, name, seconds)], kind, "done")

    def steps_ended(self, steps: Sequence[tuple[Any, str, float]], kind: str, outcome: str) -> None:
        """Record the end of *steps*, each a run, a name and its seconds, with one write to the metrics files."""
        if outcome == "done":
            self._board.note_step_completed(*[run.entry for run, _, _ in steps])
        self._steps(kind, outcome).inc(len(steps))
        self._ended_steps += [(run.job.kind, kind, name, seconds) for run, name, seconds in steps]

    def stored(self, run: Run, status: str, at: float) -> None:
        """Record the stored outcome of *run*. *status* is the job's new status, and *at* is a monotonic time."""
        job, outcome = run.job, run.outcome
        event = outcome.event if outcome is not None else JobEvent.RELEASED
        if run.started or status != "queued":
            by_event = status == "queued" or (event == JobEvent.EXPIRED and status == "cancelled")
            self._jobs.inc((job.queue, job.kind, event if by_event else status))
            self._counted += 1
            if event == JobEvent.FAILED and status == "queued":
                # `initialize_series` created this one only for the handler's own queue, and the job may be in another.
                self._jobs.inc((job.queue, job.kind, "dead"), 0)
        if run.started:
            self._runs.observe(run.ended - run.started, (job.queue, job.kind))
            self._acks.observe(at - run.ended)
        elif status == "queued":
            self._released.inc((job.queue, (outcome.reason if outcome is not None else None) or event))

    def succeeded(self, runs: Iterable[Run], at: float) -> None:
        """Record that the database has stored the success of *runs*; *at* is monotonic."""
        groups: dict[tuple[str, str], list[Run]] = defaultdict(list)
        for run in runs:
            groups[run.job.queue, run.job.kind].append(run)
        for key, group in groups.items():
            self._jobs.inc((*key, "done"), len(group))
            self._counted += len(group)
            self._runs.observe_all([run.ended - run.started for run in group], key)
            self._acks.observe_all([at - run.ended for run in group])
            if workflows := [run for run in group if run.step_calls is not None and run.is_workflow]:
                now = at + self._clock_offset_s
                self._workflow_times.observe_all([max(0.0, now - run.job.created_at) for run in workflows], key[1:])

    def flush(self) -> None:
        """Write the counts of stored runs to the files."""
        self._jobs.flush()
        self._runs.flush()
        self._released.flush()
        self._retries.flush()

    def tick(self) -> None:
        """Write the samples if that is due. Call it a few times a second."""
        now = time.monotonic()
        if now >= self._samples_due or self._counted - self._counted_at_flush >= _MANY_RUNS:
            self._samples_due = now + _SAMPLES_EVERY_S
            self._counted_at_flush = self._counted
            self.flush_samples()

    def flush_samples(self) -> None:
        """Write the samples, which may be lost with the process. Call it before the worker exits."""
        answers, self._answers = self._answers, []
        if ack_sizes := [acked for acked, _, _ in answers if acked]:
            self._ack_sizes.observe_all(ack_sizes)
        if claim_sizes := [claimed for _, claimed, _ in answers if claimed is not None]:
            self._claims.inc(amount=len(claim_sizes))
            self._claim_sizes.observe_all(claim_sizes)
            self._round_trips.observe_all([took_s for _, claimed, took_s in answers if claimed is not None])
        if self._ended_steps:
            self._observe_steps()
        for batched in (
            self._waits, self._wakes, self._acks, self._claims, self._claim_sizes, self._ack_sizes,
            self._round_trips, self._step_times, self._workflow_times,
        ):  # fmt: skip
            batched.flush()

    def _observe_steps(self) -> None:
        times: dict[tuple[str, str, str], list[float]] = defaultdict(list)
        for _ in range(len(self._ended_steps)):  # threads may add more meanwhile
            kind, step_kind, name, seconds = self._ended_steps.popleft()
            times[kind, step_kind, name] += (seconds,)
        for (kind, step_kind, name), values in times.items():
            label = self._step_labels.label(kind, cut_name(name, step_kind))
            self._step_times.observe_all(values, (kind, step_kind, label))

    def publish_run_count(self) -> None:
        """Publish the number of counted runs on the scoreboard. Call it after the flushed runs have left it."""
        self._board.set_header(runs_in_metrics=self._counted)
