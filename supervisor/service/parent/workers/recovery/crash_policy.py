"""Decides what happens to the jobs that a dead worker held.

The scoreboard outlives the worker, and shows for each job whether it had started and whether its handler had returned.
That and the cause of death determine the outcome:

    entry                        the worker crashed                  the parent killed it, or interrupted the job
    claimed                      released                            released
    started                      alone: crashed (charged)            its own timeout or max_memory_mb: failed
                                 with others: suspect (uncharged;    cancelled by force: cancelled
                                 runs alone next)                    any other reason: interrupted (uncharged)
    started, with progress       alone: crashed, and due at once     the same as for started
                                 with others: interrupted
    returned                     the handler's outcome               the handler's outcome
    returned a result to store   released (the result is lost)       released

If the worker's own code failed, a job may or may not have caused it, so all running jobs become suspects. A suspect is
charged only if the worker's code fails again while it runs alone. Without that charge, a handler that breaks the
worker's code would be retried forever.

If the worker was frozen when a timeout passed, all running jobs become suspects too (timeout_watchdog.py).

So do the jobs of a batch that exceeds max_memory_mb, except that those with `max_attempts=1` fail. A suspect that then
exceeds the limit by itself fails with the reason "memory", which keeps its retries out of later batches.

Suspects become due a millisecond apart, the latest start first. That job is the likeliest cause, and the jobs that have
run longest are the likeliest to keep the others waiting.

If another job caused the kill, the reason of the interruption is "killed". Whatever the cause, the database makes an
interrupted job with `max_attempts=1, max_crashes=0` dead instead of repeating it.

A run has made *progress* if it has recorded a completed step. The next run resumes after that step, so a repeated crash
at the same place is still detected: that run dies without progress. A job with progress therefore needs no backoff, and
long workflows need not run alone because one worker was killed.

Always true: at most one job is charged per crash. If the parent killed the worker, only the call that caused the kill
can be charged. Every write carries the session and the token, so it has no effect if the job's lease was lost.

Elsewhere: the scoreboard (service/wire/scoreboard.py); what each event costs the job (`move` in
functions/060_settle.sql); the jobs of a lost machine, which leaves no scoreboard (functions/070_sweep.sql).
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from supervisor.core.model.claims import Settlement
from supervisor.core.model.outcome import (
    CANCELLED_PREFIX,
    COMMITTED,
    MAX_ERROR_BYTES,
    RECYCLED,
    TIMEOUT_PREFIX,
    WORKER_FROZEN_ERROR,
    Outcome,
)
from supervisor.core.model.transitions import JobEvent
from supervisor.core.runtime.tracebacks import shorten_traceback
from supervisor.service.parent.workers.processes.exit_reasons import OVER_MEMORY_LIMIT
from supervisor.service.wire.messages import Lingering
from supervisor.service.wire.scoreboard import Phase, ScoreboardEntry, ScoreboardSnapshot

_SUSPECT_SPACING_S: Final = 0.001
_HEAD_START_S: Final = 2.0  # long enough for the worker to be replaced


@dataclass(frozen=True, slots=True)
class Death:
    """How a worker exited.

    Attributes:
        why: The cause as text, with the exit code or the signal.
        stop_reason: None for a crash. Otherwise why it was killed or exited: deadline, cancel, drain, fence,
            recycle, max_memory, or fault (an error in the worker's own code, which a job may or may not have caused).
        trace: The stack traces of all threads, as the interpreter wrote them when it died.
        stacks: The stack traces of the runs that caused the kill, by job and token.
        frozen: Whether a timeout had passed while one of several jobs blocked the worker.
        is_from_outside: Whether it died of a SIGKILL that the parent had not sent.
    """

    why: str
    stop_reason: str | None = None
    trace: str = ""
    stacks: Mapping[tuple[int, int], str] = field(default_factory=dict)
    frozen: bool = False
    is_from_outside: bool = False


def settlements_after_crash(
    board: ScoreboardSnapshot, death: Death, *, base_s: float, cap_s: float, lingering: Iterable[Lingering] = ()
) -> list[Settlement]:
    """Return one settlement for each job that the worker held. Those in *lingering* are the worker's own."""
    # Two runs of one job count as one suspect. The first of them had lost its lease.
    started = list({entry.job_id: entry for entry in board.entries if entry.phase is Phase.STARTED}.values())
    reported = {
        (run.job_id, run.token): Settlement(
            run.job_id, run.token, Outcome(run.event, run.error, run.delay_s, run.reason), run.base_s, run.cap_s
        )
        for run in lingering
    }
    return [
        reported.get((entry.job_id, entry.token))
        or Settlement(entry.job_id, entry.token, _outcome(entry, started, death), base_s, cap_s)
        for entry in board.entries
    ]


def _outcome(entry: ScoreboardEntry, started: list[ScoreboardEntry], death: Death) -> Outcome:
    if entry.event == JobEvent.DONE and entry.reason == "result":
        return Outcome(JobEvent.RELEASED, reason="result_lost")
    if entry.event is not None:
        return Outcome(entry.event, entry.error, entry.delay, entry.reason)
    if entry.phase is not Phase.STARTED:
        return Outcome(JobEvent.RELEASED, reason="neighbour_died")
    stack = death.stacks.get((entry.job_id, entry.token), "")
    if entry.cancelled:
        error = f"{CANCELLED_PREFIX} did not stop in time; {death.why}"
        return Outcome(JobEvent.INTERRUPTED, error, reason="cancel").with_stack(stack)
    if entry.killed:
        error = f"{TIMEOUT_PREFIX} did not stop in time; {death.why}"
        return Outcome(JobEvent.FAILED, error, None, "timeout").with_stack(stack)
    if death.stop_reason == OVER_MEMORY_LIMIT:
        return _over_memory_limit(entry, len(started), death)
    if death.stop_reason == "fault" and not (entry.suspect and len(started) == 1):
        return Outcome(JobEvent.SUSPECT, f"its worker failed while running it: {death.why}", None, "suspect")
    later_starts = sum(other.started_ns > entry.started_ns for other in started)
    if death.frozen and death.stop_reason is not None:
        # Jobs with a timeout go first, whatever their priority, because they cannot keep the others waiting for long.
        wait_s = later_starts * _SUSPECT_SPACING_S + (0.0 if entry.deadline_ns else _HEAD_START_S)
        return Outcome(JobEvent.SUSPECT, f"{WORKER_FROZEN_ERROR}; {death.why}", wait_s, "killed")
    if death.stop_reason == "recycle":
        return Outcome(JobEvent.INTERRUPTED, f"{RECYCLED}\n{death.why}", reason="interrupted")
    if culprits := [f"job {running.job_id} ({running.kind})" for running in started if running.killed]:
        error = f"interrupted ({death.stop_reason}): {death.why}, because {culprits[0]} did not stop in time"
        return Outcome(JobEvent.INTERRUPTED, error, reason="killed")
    if death.stop_reason not in (None, "fault"):
        # The cause has ended meanwhile.
        reason = "killed" if death.stop_reason in ("deadline", "cancel") else "interrupted"
        return Outcome(JobEvent.INTERRUPTED, f"interrupted ({death.stop_reason}): {death.why}", reason=reason)
    if len(started) == 1:
        trace = f"\n{shorten_traceback(death.trace, MAX_ERROR_BYTES)}" if death.trace else ""
        delay = 0.0 if entry.has_completed_step else None
        return Outcome(JobEvent.CRASHED, f"its worker died while running it: {death.why}{trace}", delay, "crash")
    other_ids = ", ".join(str(other.job_id) for other in started if other.job_id != entry.job_id)[:200]
    error = f"its worker died while running it together with other jobs ({other_ids}): {death.why}"
    if entry.has_completed_step:
        return Outcome(JobEvent.INTERRUPTED, error, None, "progress")
    return Outcome(JobEvent.SUSPECT, error, later_starts * _SUSPECT_SPACING_S, "suspect")


def _over_memory_limit(entry: ScoreboardEntry, job_count: int, death: Death) -> Outcome:
    if job_count == 1:
        return Outcome(JobEvent.FAILED, f"memory limit: {death.why}", None, "memory" if entry.suspect else "error")
    error = f"memory limit: {death.why}, in a batch of {job_count} jobs"
    if entry.single_attempt:
        return Outcome(JobEvent.FAILED, error, None, "error")
    return Outcome(JobEvent.SUSPECT, error, 0.0, "killed")


def cut_short_runs(board: ScoreboardSnapshot, death: Death) -> set[tuple[int, int]]:
    """The runs whose jobs must not stay done if their handlers' own transactions have finished them.

    These handlers have raised after the commit, or did not stop when they were asked to. Any other handler may have
    died just as its commit, the last of its work, was confirmed.
    """
    were_asked_to_stop = death.stop_reason in ("drain", "recycle")
    return {
        (entry.job_id, entry.token)
        for entry in board.entries
        if (entry.reason and COMMITTED.startswith(entry.reason))  # the scoreboard cuts reasons short
        or (entry.phase is Phase.STARTED and (entry.killed or were_asked_to_stop))
    }


def runs_missing_from_metrics(
    board: ScoreboardSnapshot,
    settlements: Sequence[Settlement],
    new_statuses: Mapping[int, str],
    *,
    live: bool,
    already_counted: int,
) -> tuple[list[tuple[ScoreboardEntry, str]], list[ScoreboardEntry]]:
    """Return the runs missing from the dead worker's metrics: finished runs with their outcomes, and released jobs.

    When the database confirms a batch of runs, a worker counts them, removes them from its scoreboard, and records its
    total there. It may have died between any two of these steps:

        settled by us now                      the worker had not counted them
        returned, not settled, session live    the database had stored them before, and the worker was about to
                                               count them, or had begun to

    Args:
        new_statuses: The new status of the jobs that were just settled, by id. A missing job was stored or lost before.
        live: Whether the worker's session still held its leases.
        already_counted: How many runs the worker's metrics files have beyond the number on its scoreboard.
    """
    # Results are per job. If a job had several runs, only the latest held the lease, so the result applies to it.
    oldest_first = sorted(settlements, key=lambda settlement: settlement.token)
    events = {settlement.id: settlement.outcome.event for settlement in oldest_first}
    latest = {entry.job_id: entry for entry in sorted(board.entries, key=lambda entry: entry.token)}
    ended: list[tuple[ScoreboardEntry, str]] = []
    stored: list[tuple[ScoreboardEntry, str]] = []
    released: list[ScoreboardEntry] = []
    for entry in board.entries:
        if latest[entry.job_id] is not entry:
            continue
        status = new_statuses.get(entry.job_id)
        if status is None:
            if live and entry.event is not None and entry.started_ns:
                stored.append((entry, entry.event))
        elif status != "queued":
            ended.append((entry, status))
        elif entry.started_ns:
            ended.append((entry, events[entry.job_id]))
        else:
            released.append(entry)
    return ended + stored[max(0, already_counted) :], released


def crashing_kind(board: ScoreboardSnapshot, death: Death) -> str | None:
    """Return the kind that has crashed or frozen the worker, if all running jobs had one. It is cut as on the board."""
    kinds = {entry.kind for entry in board.entries if entry.phase is Phase.STARTED}
    return kinds.pop() if len(kinds) == 1 and (death.stop_reason is None or death.frozen) else None


def blamed_jobs(board: ScoreboardSnapshot, death: Death) -> list[int]:
    """Return the jobs whose success would acquit the `crashing_kind`, if there are any."""
    if not death.is_from_outside or death.frozen:
        return []
    return [entry.job_id for entry in board.entries if entry.phase is Phase.STARTED]


def culprit(settlements: list[Settlement]) -> int | None:
    """Return the job that is charged for the death, or None if no job is."""
    return next((settlement.id for settlement in settlements if settlement.outcome.event == JobEvent.CRASHED), None)
