"""Batched metrics equal those of single writes. What a dead worker left uncounted is counted once."""

from collections.abc import Iterable
from datetime import UTC, datetime
from types import SimpleNamespace

import pytest
from prometheus_client import CollectorRegistry, Counter, Histogram
from prometheus_client.samples import Sample

from supervisor.core.db.queries.database_health import HolderKind, SnapshotHolder, TableHealth
from supervisor.core.db.queries.depths import Depth, Depths
from supervisor.core.db.queries.gates import GateCount, WaitingCounts
from supervisor.core.features.forecast.estimate import Load
from supervisor.core.features.forecast.parent import workers_wanted_gauges
from supervisor.core.features.forecast.queries import RecentRunStats
from supervisor.core.features.queue_limits.parent import settings_gauges
from supervisor.core.features.queue_limits.queries import QueueSettings
from supervisor.core.metrics import BatchedCounter, BatchedHistogram, Gauges, metrics, register_labels
from supervisor.core.metrics.gauges import GAUGE_DESCRIPTIONS
from supervisor.core.model.claims import Settlement
from supervisor.core.model.outcome import Outcome
from supervisor.service.parent.reporting.database_metrics import gate_gauges, queue_gauges, table_gauges
from supervisor.service.parent.workers.processes.exit_reasons import crash_label
from supervisor.service.parent.workers.recovery.crash_policy import runs_missing_from_metrics
from supervisor.service.wire.scoreboard import Phase, Scoreboard, ScoreboardEntry
from supervisor.service.worker.results import run_metrics
from supervisor.service.worker.results.run_metrics import RunMetrics
from supervisor.service.worker.state.run import Run
from tests.support.executors import claimed

BOUNDS = (0.1, 1.0, 5.0)
register_labels("queue", ["mail", "default"])
register_labels("kind", ["welcome"])


def samples(metric: Iterable[object]) -> dict[tuple[str, tuple[tuple[str, str], ...]], float]:
    found: dict[tuple[str, tuple[tuple[str, str], ...]], float] = {}
    for family in metric:
        for sample in family.samples:  # type: ignore[attr-defined]
            assert isinstance(sample, Sample)
            if not sample.name.endswith("_created"):
                found[sample.name, tuple(sorted(sample.labels.items()))] = sample.value
    return found


def test_a_batched_histogram_shows_what_single_observations_would() -> None:
    values = [0.0, 0.05, 0.1, 0.1000001, 1.0, 4.9, 5.0, 5.1, 1e9]
    one, other = (
        Histogram("x_seconds", "x", ["queue", "kind"], buckets=BOUNDS, registry=CollectorRegistry()) for _ in range(2)
    )
    batched = BatchedHistogram(lambda: one, BOUNDS, "queue", "kind")
    for place, value in enumerate(values):
        batched.observe(value, ("mail", "welcome"))
        other.labels("mail", "welcome").observe(value)
        if place % 4 == 0:
            batched.flush()
    batched.flush()
    batched.flush()
    assert samples(one.collect()) == samples(other.collect())


def test_nothing_is_written_before_the_flush_and_all_of_it_after() -> None:
    counter = Counter("x_total", "x", ["queue", "outcome"], registry=CollectorRegistry())
    batched = BatchedCounter(lambda: counter, "queue", "outcome")
    for queue in ("mail", "mail", "somebody's"):
        batched.inc((queue, "done"))
    assert samples(counter.collect()) == {}
    batched.flush()
    assert samples(counter.collect()) == {
        ("x_total", (("outcome", "done"), ("queue", "mail"))): 2,
        ("x_total", (("outcome", "done"), ("queue", "other"))): 1,
    }


def test_round_trips_are_counted_by_what_they_carried() -> None:
    def totals() -> list[float]:
        found = samples(
            family for one in (m.claims, m.claim_batch, m.claim_seconds, m.ack_batch) for family in one.collect()
        )
        names = (
            "claims_total",
            "claim_batch_count",
            "claim_batch_sum",
            "claim_seconds_count",
            "ack_batch_count",
            "ack_batch_sum",
        )
        return [found[f"supervisor_{name}", ()] for name in names]

    board, m = Scoreboard.create(8), metrics()
    counts, before = RunMetrics(m, board), totals()
    for claimed_jobs, acked in ((5, 0), (0, 3), (None, 4), (None, 0)):
        counts.record_round_trip(0.0, claimed=claimed_jobs, acked=acked, sent=0.0)
    counts.flush_samples()
    counts.flush_samples()
    assert [now - then for now, then in zip(totals(), before, strict=True)] == [2, 2, 5, 2, 2, 7]
    board.close()


def test_samples_are_written_once_a_second_or_after_many_runs(monkeypatch: pytest.MonkeyPatch) -> None:
    board, now, flushes = Scoreboard.create(8), [100.0], []
    counts = RunMetrics(metrics(), board)
    monkeypatch.setattr(run_metrics, "time", SimpleNamespace(monotonic=lambda: now[0]))
    monkeypatch.setattr(counts, "flush_samples", lambda: flushes.append(now[0]))
    run = Run(claimed(1), 0)
    for runs in (1, 1, 1, 1, 1, 1, 500, 1):
        counts.succeeded([run] * runs, now[0])
        counts.tick()
        now[0] += 0.25
    assert flushes == [100.0, 101.0, 101.5]
    board.close()


# -- what a dead worker had not counted ------------------------------------------------------------


def entry(board: Scoreboard, job_id: int, event: str | None, queue: int = 1) -> ScoreboardEntry:
    """A job on the board: returned with *event*, or still running."""
    index = board.claim(job_id, 1, "welcome", queue=queue)
    board.start(index)
    if event is not None:
        board.note_returned(index, event)
    return next(found for found in board.read().entries if found.job_id == job_id)


def settlement(job_id: int, event: str) -> Settlement:
    return Settlement(job_id, 1, Outcome(event))


@pytest.mark.parametrize(("begun", "counted"), [(0, 3), (2, 1), (3, 0), (5, 0)])
def test_runs_that_were_stored_before_the_death_are_counted_as_far_as_the_worker_had_not(
    begun: int, counted: int
) -> None:
    board = Scoreboard.create(8)
    for job_id in (1, 2, 3):
        entry(board, job_id, "done", queue=2)
    told = [settlement(job_id, "done") for job_id in (1, 2, 3)]
    ended, released = runs_missing_from_metrics(board.read(), told, {}, live=True, already_counted=begun)
    assert [(one.queue, outcome) for one, outcome in ended] == [(2, "done")] * counted
    assert released == []
    board.close()


def test_a_run_whose_lease_was_lost_is_not_counted() -> None:
    board = Scoreboard.create(8)
    entry(board, 1, "done")
    assert runs_missing_from_metrics(board.read(), [settlement(1, "done")], {}, live=False, already_counted=0) == (
        [],
        [],
    )
    board.close()


def test_jobs_that_the_parent_settles_are_counted_by_outcome() -> None:
    board = Scoreboard.create(8)
    entry(board, 1, "done")
    entry(board, 2, "failed")
    entry(board, 3, "failed")
    entry(board, 4, None)
    waiting = board.claim(5, 1, "welcome")
    gave_back = board.claim(6, 1, "welcome")
    board.note_returned(gave_back, "released", reason="drain")
    told = [
        settlement(1, "done"), settlement(2, "failed"), settlement(3, "failed"), settlement(4, "crashed"),
        settlement(5, "released"), settlement(6, "released"),
    ]  # fmt: skip
    became = {1: "done", 2: "queued", 3: "dead", 4: "queued", 5: "queued", 6: "queued"}
    ended, released = runs_missing_from_metrics(board.read(), told, became, live=True, already_counted=0)
    assert {one.job_id: outcome for one, outcome in ended} == {1: "done", 2: "failed", 3: "dead", 4: "crashed"}
    assert [one.job_id for one in released] == [5, 6]
    assert next(one for one in board.read().entries if one.index == waiting).phase is Phase.CLAIMED
    board.close()


def test_worker_deaths_have_few_distinct_labels() -> None:
    words = {crash_label(code) for code in (*range(-64, 256), None)}
    assert {"SIGKILL", "SIGSEGV", "exit", "exit 70", "unknown"} <= words
    assert len(words) < 80
    assert (crash_label(-9), crash_label(7), crash_label(0)) == ("SIGKILL", "exit", "exit 0")


# -- the database's figures ------------------------------------------------------------------------


@pytest.mark.parametrize(("max_running", "rate_limit", "workers"), [(None, None, 200), (25, None, 3), (None, 20, 4)])
def test_no_more_workers_are_wanted_than_the_limits_of_a_queue_can_use(
    max_running: int | None, rate_limit: int | None, workers: int
) -> None:
    recent = RecentRunStats([Load("mail", 0, "welcome", runs=10, took_s=20.0)], [[2.0]], seen_s=60.0)
    limits = QueueSettings("mail", None, None, max_running, None, True, None, rate_limit, 1.0)
    depths = Depths((Depth("mail", due=5000),), limit=10_000, lanes=1)
    assert (
        workers_wanted_gauges(recent, [limits], depths, slots=10, target_s=10.0)["workers_wanted"]["mail",] == workers
    )


def test_workers_are_wanted_for_long_jobs_of_which_none_has_ended_yet() -> None:
    depths = Depths((Depth("mail", running=12),), limit=10_000, lanes=1)
    wanted = workers_wanted_gauges(RecentRunStats([], [], seen_s=60.0), [], depths, slots=10, target_s=10.0)
    assert wanted["workers_wanted"]["mail",] == 2


def test_queues_that_nobody_named_are_added_up_and_of_ages_the_greatest_counts() -> None:
    depths = Depths(
        (
            Depth("mail", due=3, scheduled=1, running=2, dead=4, oldest_due_s=7.5, oldest_running_s=1.0),
            Depth("x1", due=10, oldest_due_s=5.0),
            Depth("x2", due=20, oldest_due_s=9.0),
        ),
        limit=100,
        lanes=3,
    )
    found = queue_gauges(depths)
    assert found["queue_jobs"]["mail", "due"] == 3
    assert found["queue_jobs"]["mail", "dead"] == 4
    assert found["queue_jobs"]["other", "due"] == 30
    assert found["queue_jobs"]["default", "due"] == 0, "known queues are there from the start"
    assert found["queue_oldest_seconds"]["other", "due"] == 9.0
    assert found["queue_oldest_seconds"]["mail", "running"] == 1.0
    assert not {queue for queue, _ in found["queue_jobs"]} - {"mail", "default", "other"}


def test_a_count_that_timed_out_is_missing_and_not_zero() -> None:
    found = queue_gauges(Depths((Depth("mail", due=3, running=None), Depth("default", running=2))))
    assert not [key for key in (*found["queue_jobs"], *found["queue_oldest_seconds"]) if key[1] == "running"]
    assert found["queue_jobs"]["mail", "due"] == 3


def test_a_paused_queue_is_reported_and_a_limit_shown() -> None:
    settings = [
        QueueSettings("mail", datetime.now(UTC), "me", None, None, False, None, paused_s=70.0),
        QueueSettings("default", None, None, 7, datetime.now(UTC), True, 3, 120, 60.0, rate_free=0),
        QueueSettings("x1", None, None, 9, datetime.now(UTC), True, 9),
        QueueSettings("x2", None, None, 9, datetime.now(UTC), False, 0, 5, 1.0, rate_free=2),
    ]
    found = settings_gauges(
        settings, Depths((Depth("mail", due=3), Depth("default", due=8), Depth("x1", due=5), Depth("x2", due=7)))
    )
    assert found["queue_paused"] == {("mail",): 1.0, ("default",): 0.0, ("other",): 0.0}
    assert found["queue_paused_seconds"] == {("mail",): 70.0, ("default",): 0.0, ("other",): 0.0}
    assert found["queue_running_limit"] == {("default",): 7}
    assert found["queue_rate_limit"] == {("default",): 2.0}
    assert found["queue_held_jobs"] == {
        ("mail", "paused"): 3, ("default", "max_running"): 0, ("default", "rate"): 8,
        ("other", "max_running"): 5 + 7, ("other", "rate"): 0,
    }  # fmt: skip


def test_gate_metrics_are_missing_while_counting_takes_too_long() -> None:
    assert gate_gauges(None) == {}
    steps = {"sleep": GateCount(9, 80.0), "signal": GateCount(2, 60.0), "jobs": GateCount(0, 0.0)}
    found = gate_gauges(WaitingCounts({"order": GateCount(3, 7.5), "rate": GateCount(0, 0.0)}, steps, 1.5))
    assert found == {
        "gate_jobs": {("order",): 3, ("rate",): 0},
        "gate_oldest_seconds": {("order",): 7.5, ("rate",): 0.0},
        "gate_late_seconds": {(): 1.5},
        "waiting_jobs": {("sleep",): 9, ("signal",): 2, ("jobs",): 0},
        "waiting_oldest_seconds": {("signal",): 60.0, ("jobs",): 0.0},
    }


def health(*holders: SnapshotHolder) -> TableHealth:
    return TableHealth((), (), holders, (), 0.0, 5, 100, True, 10, 200, 1000.0)


def holder(kind: HolderKind, age_s: float | None, name: str = "psql", xids: int = 5) -> SnapshotHolder:
    return SnapshotHolder(kind, name, 1, "u", "active", None, age_s, xids)


def test_snapshots_are_labelled_by_type_of_holder_and_never_by_pid_or_name() -> None:
    found = table_gauges(
        health(
            holder(HolderKind.SESSION, 30.0),
            holder(HolderKind.SESSION, 90.0, "report"),
            holder(HolderKind.SESSION, 5.0, "pg-supervisor handler"),
            holder(HolderKind.SLOT, None, "left", xids=77),
        )
    )
    ages = {"session": 90.0, "supervisor": 5.0, "standby": 0.0, "prepared": 0.0}
    assert found["oldest_snapshot_seconds"] == {(owner,): age for owner, age in ages.items()}
    assert found["oldest_snapshot_transactions"]["slot",] == 77


def test_an_age_that_the_role_may_not_see_is_missing_and_not_zero() -> None:
    found = table_gauges(health(holder(HolderKind.SESSION, None)))
    assert ("session",) not in found["oldest_snapshot_seconds"]
    assert found["oldest_snapshot_transactions"]["session",] == 5


def test_stale_figures_are_omitted() -> None:
    now = [100.0]
    facts = Gauges(now=lambda: now[0])
    facts.add_collector(lambda: {"refresh_age_seconds": {("queues",): now[0] - 100.0}})
    facts.put("queues", {"queue_lanes": {(): 3.0}}, good_for_s=30)
    shown = samples(facts.collect())
    assert shown["supervisor_queue_lanes", ()] == 3.0
    now[0] += 31
    shown = samples(facts.collect())
    assert ("supervisor_queue_lanes", ()) not in shown
    assert shown["supervisor_refresh_age_seconds", (("figures", "queues"),)] == 31.0
    facts.put("queues", {"queue_lanes": {(): 4.0}}, good_for_s=30)
    assert samples(facts.collect())["supervisor_queue_lanes", ()] == 4.0


def test_only_described_metrics_can_be_shown() -> None:
    facts = Gauges()
    facts.put("x", {"nobody_described": {(): 1.0}}, good_for_s=30)
    with pytest.raises(KeyError):
        list(facts.collect())
    assert all(one.help.endswith(".") for one in GAUGE_DESCRIPTIONS.values())
