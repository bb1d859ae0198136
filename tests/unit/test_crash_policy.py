"""What becomes of a dead worker's jobs, from its scoreboard and the way it died."""

import pytest

from supervisor.core.model.claims import Settlement
from supervisor.service.parent.workers.processes.exit_reasons import describe_exit
from supervisor.service.parent.workers.recovery.crash_policy import (
    Death,
    culprit,
    runs_missing_from_metrics,
    settlements_after_crash,
)
from supervisor.service.wire.scoreboard import Phase, Scoreboard, ScoreboardEntry, ScoreboardSnapshot, WorkerState

BY_ITSELF = Death("worker 1 (pid 7): killed by SIGKILL (9)")


def entry(
    job_id: int, phase: Phase, *, event: str | None = None, killed: bool = False, **rest: object
) -> ScoreboardEntry:
    facts: dict[str, object] = {
        "index": job_id,
        "job_id": job_id,
        "token": 100 + job_id,
        "phase": phase,
        "kind": "k",
        "suspect": False,
        "claimed_ns": 1,
        "started_ns": 2,
        "deadline_ns": 0,
        "event": event,
        "delay": None,
        "error": None,
        "reason": None,
        "killed": killed,
        "torn": False,
    }
    return ScoreboardEntry(**{**facts, **rest})  # type: ignore[arg-type]


def after(death: Death, *entries: ScoreboardEntry) -> list[Settlement]:
    board = ScoreboardSnapshot(7, 1, 0, WorkerState.READY, 0, 0, 0, 0, 0, list(entries))
    return settlements_after_crash(board, death, base_s=1.0, cap_s=60.0)


def events(settlements: list[Settlement]) -> dict[int, str]:
    return {item.id: item.outcome.event for item in settlements}


def test_a_death_charges_the_one_job_that_ran() -> None:
    """The promise: one death, one job, one crash; everything else untouched."""
    settled = after(BY_ITSELF, entry(1, Phase.STARTED), entry(2, Phase.CLAIMED), entry(3, Phase.RETURNED, event="done"))
    assert events(settled) == {1: "crashed", 2: "released", 3: "done"}
    assert culprit(settled) == 1
    assert "SIGKILL" in (settled[0].outcome.error or "")


def test_a_job_whose_result_died_with_its_worker_runs_again() -> None:
    returned = entry(1, Phase.RETURNED, event="done", reason="result"), entry(2, Phase.RETURNED, event="done")
    assert events(after(BY_ITSELF, *returned)) == {1: "released", 2: "done"}


def test_several_running_jobs_are_suspects_and_nobody_is_charged() -> None:
    settled = after(BY_ITSELF, entry(1, Phase.STARTED), entry(2, Phase.STARTED), entry(3, Phase.CLAIMED))
    assert events(settled) == {1: "suspect", 2: "suspect", 3: "released"}
    assert culprit(settled) is None
    assert "2" in (settled[0].outcome.error or "")


def test_a_kill_for_a_deadline_charges_that_job_a_failure_and_its_neighbours_nothing() -> None:
    death = Death("worker 1 (pid 7): killed by SIGKILL (9)", "deadline")
    settled = after(death, entry(1, Phase.STARTED, killed=True), entry(2, Phase.STARTED), entry(3, Phase.CLAIMED))
    assert events(settled) == {1: "failed", 2: "interrupted", 3: "released"}
    assert settled[0].outcome.reason == "timeout"


@pytest.mark.parametrize("caused", ["drain", "fence", "recycle"])
def test_a_death_the_parent_caused_charges_nobody(caused: str) -> None:
    settled = after(Death("ended", caused), entry(1, Phase.STARTED), entry(2, Phase.CLAIMED))
    assert events(settled) == {1: "interrupted", 2: "released"}
    assert culprit(settled) is None


def test_a_worker_fault_charges_only_a_job_that_repeats_it_alone() -> None:
    """Without a charge, a handler that breaks the worker's own code would be retried for ever."""
    fault = Death("worker 1 (pid 7): it failed with an internal error (exit code 70)", "fault")
    assert events(after(fault, entry(1, Phase.STARTED), entry(2, Phase.CLAIMED))) == {1: "suspect", 2: "released"}
    together = after(fault, entry(1, Phase.STARTED, suspect=True), entry(2, Phase.STARTED))
    assert events(together) == {1: "suspect", 2: "suspect"}
    again = after(fault, entry(1, Phase.STARTED, suspect=True), entry(3, Phase.RETURNED, event="done"))
    assert events(again) == {1: "crashed", 3: "done"}
    assert "failed with an internal error" in (again[0].outcome.error or "")


def test_a_job_that_had_returned_keeps_its_outcome() -> None:
    """A worker that dies between a handler's end and the ack costs that job nothing."""
    settled = after(
        BY_ITSELF,
        entry(1, Phase.RETURNED, event="failed", error="ValueError: no", delay=2.5, reason="retry"),
        entry(2, Phase.RETURNED, event="dead", error="bad", reason="payload"),
        entry(3, Phase.RETURNED, event="snoozed", delay=9.0),
    )
    outcomes = {item.id: item.outcome for item in settled}
    assert (outcomes[1].event, outcomes[1].error, outcomes[1].delay) == ("failed", "ValueError: no", 2.5)
    assert (outcomes[2].event, outcomes[2].reason) == ("dead", "payload")
    assert (outcomes[3].event, outcomes[3].delay) == ("snoozed", 9.0)


def test_every_settlement_carries_the_token_of_its_run() -> None:
    assert [(item.id, item.token) for item in after(BY_ITSELF, entry(4, Phase.CLAIMED), entry(5, Phase.STARTED))] == [
        (4, 104),
        (5, 105),
    ]


@pytest.mark.parametrize(
    ("code", "oom", "words"),
    [
        (-11, False, "SIGSEGV"),
        (-9, True, "out-of-memory"),
        (-9, False, "SIGKILL"),
        (0, False, "os._exit(0)"),
        (3, False, "3"),
    ],
)
def test_a_death_is_reported_with_its_cause(code: int, oom: bool, words: str) -> None:
    text = describe_exit(2, 4711, code, oom=oom)
    assert words in text
    assert "worker 2 (pid 4711)" in text


def test_a_kill_for_a_deadline_charges_no_other_job() -> None:
    """The job may just have ended, and another have taken its entry, when the parent marks it."""
    board = Scoreboard.create(8)
    late = board.claim(1, 1, "k")
    board.start(late, 1)
    [overdue] = board.overdue(2)
    board.note_returned(late, "done")
    board.free(late)
    other = board.claim(2, 1, "k")
    board.start(other)
    board.mark_killed(overdue.index)
    [verdict] = settlements_after_crash(board.read(), Death("killed", "deadline"), base_s=1, cap_s=1)
    board.close()
    assert (verdict.id, verdict.outcome.event) == (2, "interrupted")


@pytest.mark.parametrize("cancelled", [False, True])
def test_a_kill_marks_the_run_that_it_is_for(cancelled: bool) -> None:
    board = Scoreboard.create(8)
    for token in (1, 2):  # the first of them has lost its lease
        board.start(board.claim(1, token, "k"), token)
    [first] = board.overdue(1)
    board.mark_killed(first.index, cancelled=cancelled)
    marked = {entry.token: (entry.killed, entry.cancelled) for entry in board.read().entries}
    board.close()
    assert marked == {1: (True, cancelled), 2: (False, False)}


def test_two_runs_of_one_job_are_one_culprit() -> None:
    """The run that lost its lease is stale, so its verdict changes nothing."""
    board = Scoreboard.create(8)
    for token in (1, 2):
        board.start(board.claim(7, token, "k"))
    seen = board.read()
    verdicts = settlements_after_crash(seen, Death("killed by signal 11"), base_s=1, cap_s=1)
    board.close()
    assert [(one.token, one.outcome.event) for one in verdicts] == [(1, "crashed"), (2, "crashed")]
    ended, released = runs_missing_from_metrics(seen, verdicts, {7: "queued"}, live=True, already_counted=0)
    assert ([(entry.token, event) for entry, event in ended], released) == ([(2, "crashed")], [])


def test_a_run_that_has_finished_a_step_goes_on_at_once() -> None:
    """The next run begins after that step. If it dies in the same place, it has made no progress, and is a suspect."""
    several = after(BY_ITSELF, entry(1, Phase.STARTED, has_completed_step=True), entry(2, Phase.STARTED))
    assert events(several) == {1: "interrupted", 2: "suspect"}
    [alone] = after(BY_ITSELF, entry(1, Phase.STARTED, has_completed_step=True))
    assert (alone.outcome.event, alone.outcome.delay) == ("crashed", 0.0)
